"""The programs that `deploy/pi/install` runs on a board: its steps, and the watchdog of a rover's agent."""
