"""The data files of `optional/junctions`. They stay here, since released Compose files and manuals name them."""
