"""Robots in a hall: the commands that drive their motors, and what operators need around them.

Begin with `commands/command.py` and `decision/`. The map that they read, `world/floor/`, is not optional.
"""
