"""The sensors that turn messages of MQTT clients, such as ESP32 boards, into readings, scans and poses."""
