"""The latest values that a device needs from others, and the samples that it gives to all.

A part names the topics that it reads in `Part.reads`, and this package derives the interests for datagrams.
"""
