"""Last poses: shares where lost robots are (`world/floor/last_poses.py`)."""
