"""Rules: what devices do when a value of the fleet passes a limit."""
