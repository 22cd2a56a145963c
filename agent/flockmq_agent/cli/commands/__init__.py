"""The commands of `flockmq`, one folder for each group. A folder's `app.py` declares names and options."""
