"""The parts of `placement`, and the central server that `sites` shares with it."""
