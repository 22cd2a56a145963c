"""Privacy-preserving hourly counts: each hour's total is published once, with random noise added."""
