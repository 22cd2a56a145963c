"""Helpers for tests that publish numbered messages in a simulated network."""


def numbered(count, prefix=b""):
    """Return the payloads 0 to `count` - 1, each with a prefix."""
    return [prefix + b"%d" % number for number in range(count)]


def publish_all(network, name, payloads, pause_ms=5):
    """Publish reliable messages with a pause after each."""
    for payload in payloads:
        network.publish(name, "t", payload, qos=1)
        network.run(pause_ms)


def new_payloads(network, name):
    """Return what a device has received, without history."""
    return network.payloads(name, rebuild=False)
