"""The code that all parts share: configuration, interfaces, the part framework, reports and problems."""
