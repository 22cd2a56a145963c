"""Road junctions: their readings, recorded traffic as a sensor, and the features of the traffic forecaster."""
