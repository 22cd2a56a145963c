"""Text that people write and read: what it means, how it becomes a name, and how it is shown safely."""
