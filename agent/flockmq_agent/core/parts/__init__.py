"""The part framework: the base class, the events between parts, and their supervisor."""
