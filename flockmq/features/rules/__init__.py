"""Rules: alerts, commands and webhooks that are triggered when a value of the fleet passes a limit."""
