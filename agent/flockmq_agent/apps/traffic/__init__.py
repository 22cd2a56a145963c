"""The data files of `features/junctions`. They stay here, since released Compose files and manuals name them."""
