"""The node's side of another broker that runs in the same process, such as amqtt's. See `client.py`."""
