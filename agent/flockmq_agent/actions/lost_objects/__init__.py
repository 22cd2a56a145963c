"""Lost objects: keeps the memory of `world/decision/lost.py` across restarts, and shows it to operators."""
