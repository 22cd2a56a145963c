"""What all parts of a device share: configuration, interfaces, the part framework, reports and problems."""
