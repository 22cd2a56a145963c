"""The state that the reducer writes: registers and views, with the rules that evict or hide their entries."""
