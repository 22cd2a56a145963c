"""Access control: the rights of each role, and who may publish on which topic."""
