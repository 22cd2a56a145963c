# `promtool test rules`: what one should worry about fires each alert once, and a healthy device none.
rule_files: [../../../deploy/monitoring/alerts.yml]
evaluation_interval: 1m

tests:
  - name: a device in every kind of trouble
    interval: 1m
    input_series:
      - {series: 'up{job="flockmq", instance="b"}', values: 0x60}
      - {series: flockmq_healthy, values: 0x60}
      - {series: 'flockmq_problems{device="b", kind="sensor", level="bad"}', values: 1x60}
      - {series: 'flockmq_devices{state="silent"}', values: 1x60}
      - {series: 'flockmq_store_failures_total{operation="sync"}', values: 0+1x60}
      - {series: 'flockmq_store_sync_seconds_bucket{le="0.1"}', values: 0x60}
      - {series: 'flockmq_store_sync_seconds_bucket{le="0.2"}', values: 0+9x60}
      - {series: 'flockmq_store_sync_seconds_bucket{le="+Inf"}', values: 0+9x60}
      - {series: flockmq_losses_total, values: 0+1x60}
      - {series: 'flockmq_retained_used_ratio{owner="programs"}', values: 0.95x60}
      - {series: 'flockmq_link_up{neighbour="b"}', values: 0x60}
      - {series: 'flockmq_link_suspensions_total{neighbour="c"}', values: 0+1x60}
      - {series: 'flockmq_mesh_events_total{event="steady_late_s"}', values: 0+9x60}
      - {series: 'flockmq_message_wait_seconds_bucket{le="0.5"}', values: 0x60}
      - {series: 'flockmq_message_wait_seconds_bucket{le="1.0"}', values: 0+9x60}
      - {series: 'flockmq_message_wait_seconds_bucket{le="+Inf"}', values: 0+9x60}
      - {series: 'flockmq_hub_connected{hub="h"}', values: 0x60}
      - {series: 'flockmq_bridge_active{bridge="plant", instance="a"}', values: 1x60}
      - {series: 'flockmq_bridge_active{bridge="plant", instance="b"}', values: 1x60}
      - {series: 'flockmq_bridge_waiting_messages{bridge="plant"}', values: 1001x60}
      - {series: 'flockmq_bridge_events_total{bridge="plant", event="out_refused"}', values: 0+1x60}
      - {series: flockmq_expiring_certificates, values: 1x60}
      - {series: 'flockmq_mqtt_refused_clients_total{reason="wrong login"}', values: 0+1x60}
      - {series: 'flockmq_mqtt_dropped_messages_total{reason="slow subscriber"}', values: 0+1x60}
      - {series: flockmq_mqtt_connections, values: 500x60}
      - {series: flockmq_sensor_delivering, values: 0x60}
      - {series: 'flockmq_sensor_events_total{event="failures"}', values: 0+1x60}
      - {series: 'flockmq_model_info{model="m", version="1", state="failed"}', values: 1x60}
      - {series: flockmq_lost_workers_total, values: 0+1x60}
      - {series: flockmq_command_fallback_active, values: 1x60}
      - {series: 'flockmq_skipped_readings_total{reason="late"}', values: 0+1x60}
      - {series: 'flockmq_world_messages_total{class="status", outcome="invalid"}', values: 0+1x60}
      - {series: flockmq_event_loop_lag_seconds, values: 0.2x60}
      - {series: flockmq_temperature_celsius, values: 85x60}
    promql_expr_test:
      - eval_time: 1h
        expr: count(group by (alertname) (ALERTS{alertstate="firing"}))
        exp_samples: [{value: 29}]

  - name: a healthy device
    interval: 1m
    input_series:
      - {series: 'up{job="flockmq"}', values: 1x60}
      - {series: flockmq_healthy, values: 1x60}
      - {series: 'flockmq_problems{device="b", kind="certificate", level="note"}', values: 1x60}
      - {series: 'flockmq_devices{state="silent"}', values: 0x60}
      - {series: flockmq_store_failing, values: 0x60}
      - {series: 'flockmq_store_failures_total{operation="sync"}', values: 3x60}
      - {series: 'flockmq_store_sync_seconds_bucket{le="0.1"}', values: 0+9x60}
      - {series: 'flockmq_store_sync_seconds_bucket{le="+Inf"}', values: 0+9x60}
      - {series: 'flockmq_link_up{neighbour="b"}', values: 1x60}
      - {series: 'flockmq_bridge_connected{bridge="plant"}', values: 1x60}
      - {series: 'flockmq_bridge_active{bridge="plant", instance="a"}', values: 1x60}
      - {series: 'flockmq_bridge_active{bridge="plant", instance="b"}', values: 0x60}
      - {series: flockmq_expiring_certificates, values: 0x60}
      - {series: flockmq_sensor_delivering, values: 1x60}
      - {series: 'flockmq_model_info{model="m", version="1", state="active"}', values: 1x60}
      - {series: 'flockmq_skipped_readings_total{reason="superseded"}', values: 0+1x60}
      - {series: flockmq_temperature_celsius, values: 60x60}
    promql_expr_test:
      - {eval_time: 1h, expr: ALERTS, exp_samples: []}
