# Alerting rules for the metrics in docs/reference/metrics.md. For details of an alert, run `flockmq status` on the device.
groups:
  - name: flockmq
    rules:
      - alert: FlockmqDeviceSilent
        expr: up{job="flockmq"} == 0
        for: 2m
        annotations: {summary: "{{ $labels.instance }} cannot be scraped: it is off or unreachable"}
      - alert: FlockmqKnowsSilentDevices
        expr: flockmq_devices{state="silent"} > 0
        for: 5m
        annotations: {summary: "{{ $labels.instance }} has lost contact with {{ $value }} devices"}

      - alert: FlockmqProblem
        expr: max by (device, kind) (flockmq_problems{level!="note"}) > 0
        for: 5m
        annotations: {summary: "{{ $labels.device }} has a problem ({{ $labels.kind }}): `flockmq status` suggests a fix"}
      - alert: FlockmqUnhealthy
        expr: flockmq_healthy == 0
        for: 5m
        annotations: {summary: "{{ $labels.instance }} cannot write to its disk, or cannot reach any other device; /healthz says which"}
      - alert: FlockmqCannotStore
        expr: flockmq_store_failing == 1 or increase(flockmq_store_failures_total[10m]) > 0
        annotations: {summary: "{{ $labels.instance }} cannot write to its disk, so it is not acknowledging messages"}
      - alert: FlockmqSlowDisk
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(flockmq_store_sync_seconds_bucket[10m]))) > 0.1
        for: 30m
        annotations: {summary: "the disk of {{ $labels.instance }} takes over 0.1 s to sync: its SD card may be wearing out"}
      - alert: FlockmqMessagesLost
        expr: increase(flockmq_losses_total[10m]) > 0
        annotations: {summary: "{{ $labels.instance }} has missed messages that cannot be recovered"}
      - alert: FlockmqRetainedValuesFull
        expr: flockmq_retained_used_ratio > 0.9 or increase(flockmq_retained_refused_total[10m]) > 0
        annotations: {summary: "the fleet is running out of room for retained values: delete unused topics"}

      - alert: FlockmqLinkDown
        expr: flockmq_link_up == 0
        for: 5m
        annotations: {summary: "{{ $labels.instance }} has no link to {{ $labels.neighbour }}"}
      - alert: FlockmqSlowLink
        expr: increase(flockmq_link_dropped_bundles_total[10m]) > 0 or increase(flockmq_link_suspensions_total[10m]) > 0
        for: 10m
        annotations: {summary: "{{ $labels.neighbour }} cannot keep up with the messages from {{ $labels.instance }}"}
      - alert: FlockmqSteadyLinksSlow
        expr: >-
          increase(flockmq_mesh_events_total{event="steady_exceeded"}[10m]) > 0
          or increase(flockmq_mesh_events_total{event="steady_late_s"}[10m]) > 60
        annotations: {summary: "steady links of {{ $labels.instance }} cannot hide all messages: raise steady_kbit_s"}
      - alert: FlockmqMessagesWait
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(flockmq_message_wait_seconds_bucket[10m]))) > 0.5
        for: 10m
        annotations: {summary: "messages to {{ $labels.instance }} are queued for over 0.5 s on the way"}
      - alert: FlockmqBridgeDown
        expr: flockmq_bridge_connected == 0 or flockmq_hub_connected == 0
        for: 5m
        annotations: {summary: "{{ $labels.instance }} cannot reach the broker {{ $labels.bridge }}{{ $labels.hub }}"}
      - alert: FlockmqBridgeNotServedOnce
        expr: sum by (bridge) (flockmq_bridge_active) != 1
        for: 5m
        annotations: {summary: "{{ $value }} devices are running the bridge {{ $labels.bridge }}; there should be exactly one"}
      - alert: FlockmqBridgeBehind
        expr: flockmq_bridge_waiting_messages > 1000
        for: 5m
        annotations: {summary: "{{ $value }} messages are queued for the bridge {{ $labels.bridge }}"}
      - alert: FlockmqBridgeRefuses
        expr: increase(flockmq_bridge_events_total{event=~"out_refused|in_refused"}[10m]) > 0
        annotations: {summary: "messages on the bridge {{ $labels.bridge }} are being refused"}

      - alert: FlockmqCertificateExpires
        expr: flockmq_expiring_certificates > 0
        annotations: {summary: "a certificate expires soon: `flockmq status` on {{ $labels.instance }} says what to run"}
      - alert: FlockmqIdentityRefused
        expr: >-
          increase(flockmq_refused_bundles_total[10m]) > 0 or increase(flockmq_refused_certificates_total[10m]) > 0
          or increase(flockmq_mqtt_refused_clients_total{reason="wrong login"}[10m]) > 0
        annotations: {summary: "{{ $labels.instance }} is refusing connections or messages: {{ $labels.reason }}"}
      - alert: FlockmqClientsLoseMessages
        expr: increase(flockmq_mqtt_dropped_messages_total{reason=~"slow subscriber|device full"}[10m]) > 0
        annotations: {summary: "{{ $labels.instance }} is dropping messages for MQTT clients: {{ $labels.reason }}"}
      - alert: FlockmqManyClients
        expr: flockmq_mqtt_connections > 460 or flockmq_mqtt_sessions > 920 or flockmq_mqtt_subscriptions > 45000
        annotations: {summary: "{{ $labels.instance }} is near a limit for MQTT clients"}

      - alert: FlockmqSensorAway
        expr: flockmq_sensor_delivering == 0
        for: 1m
        annotations: {summary: "the sensor {{ $labels.sensor }} of {{ $labels.instance }} is silent"}
      - alert: FlockmqSensorFails
        expr: increase(flockmq_sensor_events_total{event="failures"}[10m]) > 0
        annotations: {summary: "the sensor {{ $labels.sensor }} of {{ $labels.instance }} is failing intermittently"}
      - alert: FlockmqModelRejected
        expr: flockmq_model_info{state=~"failed|held|refused|rolled-back"} == 1
        annotations: {summary: "{{ $labels.instance }} is not running the current version of {{ $labels.model }}"}
      - alert: FlockmqModelCrashes
        expr: increase(flockmq_lost_workers_total[1d]) >= 1
        annotations: {summary: "the inference process on {{ $labels.instance }} has crashed or hung"}
      - alert: FlockmqCommandFallsBack
        expr: flockmq_command_fallback_active == 1 or increase(flockmq_command_fallbacks_total[5m]) >= 25
        for: 2m
        annotations: {summary: "{{ $labels.topic }} of {{ $labels.instance }} is using its fallback value, or keeps switching to it"}
      - alert: FlockmqNoDecision
        expr: increase(flockmq_skipped_readings_total{reason=~"late|stale|failed"}[10m]) > 0
        for: 10m
        annotations: {summary: "the model of {{ $labels.instance }} is skipping readings: {{ $labels.reason }}"}
      - alert: FlockmqInvalidMessages
        expr: increase(flockmq_world_messages_total{outcome="invalid"}[10m]) > 0
        annotations: {summary: "{{ $labels.instance }} is receiving invalid {{ $labels.class }} messages"}

      - alert: FlockmqBusy
        expr: flockmq_event_loop_lag_seconds > 0.1 or rate(process_cpu_seconds_total{job="flockmq"}[10m]) > 0.8
        for: 10m
        annotations: {summary: "{{ $labels.instance }} is short of CPU time"}
      - alert: FlockmqHot
        expr: flockmq_temperature_celsius > 80
        for: 5m
        annotations: {summary: "{{ $labels.instance }} is at {{ $value }} °C, which is hot enough to throttle a Raspberry Pi"}
