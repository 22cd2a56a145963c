"""The parts of the benchmark `frames`: a network camera, and a program that does only what a camera must."""
