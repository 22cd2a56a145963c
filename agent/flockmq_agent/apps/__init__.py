"""The swarm's demo, what all demos share, and the data files of the city and the hall at their released paths."""
