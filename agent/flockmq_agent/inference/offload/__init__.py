"""Inference that devices share: one asks whichever can answer soonest, and answers itself if nobody can."""
