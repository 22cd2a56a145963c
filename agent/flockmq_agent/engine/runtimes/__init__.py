"""Runtimes for models: TFLite, Edge TPU and ONNX."""
