"""One folder for each command or group in `flockmq --help`. A folder's `app.py` declares names and options."""
