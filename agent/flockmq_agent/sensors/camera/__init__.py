"""The camera sensor: captures frames, detects and tracks objects, and counts them in zones and over lines."""
