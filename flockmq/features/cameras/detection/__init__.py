"""Object detection: model formats, class labels, and the detectors that run a model here or on another device."""
