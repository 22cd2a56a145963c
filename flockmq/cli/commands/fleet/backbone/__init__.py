"""The commands that prepare the backbone, publish certificates there, and list its sites."""
