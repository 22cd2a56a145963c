"""The sensor that turns messages of MQTT clients, such as ESP32 boards, into readings."""
