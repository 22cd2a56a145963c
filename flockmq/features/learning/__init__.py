"""Few-shot label learning: people label recent readings, and a nearest-mean classifier recognises them later."""
