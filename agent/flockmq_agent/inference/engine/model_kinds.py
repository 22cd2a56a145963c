"""Model file formats, shared by manifests, workers and commands. This module imports nothing heavy."""

from enum import StrEnum

__all__ = ["Kind"]


class Kind(StrEnum):
    """The format and target hardware of a model file."""

    TFLITE = "tflite"
    """A TFLite file for the CPU, run by LiteRT or tflite-runtime."""
    EDGETPU = "edgetpu"
    """A TFLite file compiled for a Coral Edge TPU."""
    ONNX = "onnx"
    """An ONNX file for the CPU, run by ONNX Runtime."""
