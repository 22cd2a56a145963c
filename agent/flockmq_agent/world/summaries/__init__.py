"""Summaries of a whole world: its current values, the messages behind them, its frames, and whether devices agree."""
