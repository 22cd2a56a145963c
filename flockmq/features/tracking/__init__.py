"""The mathematics that all trackers share, in plain Python: a device without a model does not load numpy for it."""
