"""Records when a rover last showed that it works, for the installer and the watchdog of its board."""
