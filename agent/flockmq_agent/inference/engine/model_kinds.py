"""The kinds of model files, for manifests, workers and commands. Imports nothing heavy."""

from enum import StrEnum

__all__ = ["Kind"]


class Kind(StrEnum):
    """What a model file was compiled for."""

    TFLITE = "tflite"
    """The processor, with LiteRT or tflite-runtime."""
    EDGETPU = "edgetpu"
    """A TFLite file compiled for a Coral Edge TPU."""
    ONNX = "onnx"
    """The processor, with ONNX Runtime."""
