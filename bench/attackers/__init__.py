"""The hostile clients and devices of `attacks`, each in its own process and limited in CPU time."""
