"""Compares what a camera sees with what other observers know: to calibrate it, and to notice that it has turned."""
