"""The latest values that a device needs from others, and the datagrams that bring them."""
