"""The commands that publish, show, record and replay messages."""
