"""`flockmq demo city`: five junctions on one machine, measured from outside. Begin with `command.py`.

The devices are real (`flockmq.Device`). All figures come from what their agents published and received, and from the
kernel.
"""
