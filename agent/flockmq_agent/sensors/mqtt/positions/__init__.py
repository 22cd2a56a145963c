"""Maps the messages of vehicles, cameras, radars and tags to scans and poses. Only `sensor.py` does I/O."""
