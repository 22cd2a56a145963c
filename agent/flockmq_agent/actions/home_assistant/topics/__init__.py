"""The part that deletes stale discovery topics. It runs on every device, also without `[home_assistant]`."""
