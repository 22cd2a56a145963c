"""The closed loop from sensors to motors, checked against ground truth."""
