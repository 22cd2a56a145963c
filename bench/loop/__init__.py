"""The programs that `python -m bench loop` compares, and the scene that they all see."""
