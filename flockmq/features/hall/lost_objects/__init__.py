"""Lost objects: keeps the memory of `world/floor/lost.py` across restarts, and shows it to operators."""
