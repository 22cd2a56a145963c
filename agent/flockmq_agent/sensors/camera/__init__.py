"""Computer vision for cameras: preprocessing images, decoding detectors' outputs into boxes, zones and lines."""
