# Prometheus reads the metrics of the five devices of docker-compose.yml, with a certificate that may only read.
# For a fleet of your own, run `flockmq fleet issue prometheus --role viewer`, and enter its files and your devices below.
# At a device with [users], Prometheus can instead log in as a viewer, with `basic_auth`.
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
