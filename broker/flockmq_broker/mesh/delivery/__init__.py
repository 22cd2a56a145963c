"""Takes in bundles, logs and orders them, and turns them into messages for this device. Start with `intake.py`."""
