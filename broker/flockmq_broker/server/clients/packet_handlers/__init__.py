"""The steps of a connection for particular packets: CONNECT, SUBSCRIBE, acknowledgements and agents' heartbeats."""
