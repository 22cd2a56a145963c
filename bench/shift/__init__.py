"""The scenes of `python -m bench shift`, and the rig that drives whole devices through them."""
