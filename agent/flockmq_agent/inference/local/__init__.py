"""The device's own model (`[model]`): its inputs from the world, and the results that it publishes."""
