# Prometheus scrapes the five devices of deploy/compose/, using a read-only certificate.
# For your own fleet, run `flockmq fleet issue prometheus --role viewer` and `flockmq fleet publish --via HOST`.
# Then enter the identity's files and your devices below.
# If a device has [users], Prometheus can instead log in as a viewer, with `basic_auth`.
global:
  scrape_interval: 15s

rule_files: [alerts.yml]

scrape_configs:
  - job_name: flockmq
    scheme: https
    tls_config:
      ca_file: /var/lib/flockmq/identity/ca.pem
      cert_file: /var/lib/flockmq/identity/own.pem
      key_file: /var/lib/flockmq/identity/own.key
    static_configs:
      - targets: ["j-1-1:8080", "j-0-1:8080", "j-1-0:8080", "j-1-2:8080", "j-2-1:8080"]
