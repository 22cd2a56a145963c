"""Finds and rewrites the last linear layer in TFLite and ONNX files."""
