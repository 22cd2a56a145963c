"""The ROS 2 node of flockmq. It runs in the Python of ROS, from 3.10 on, and imports nothing of flockmq."""
