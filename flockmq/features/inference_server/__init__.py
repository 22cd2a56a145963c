"""Open Inference Protocol v2 server, so that Triton, KServe or OpenVINO Model Server clients can use the fleet."""
