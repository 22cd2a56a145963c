"""The Open Inference Protocol v2, so that programs for Triton, KServe or OpenVINO Model Server use the fleet."""
