"""The part framework: the base class of parts, their context, the events between them, and their supervisor."""
