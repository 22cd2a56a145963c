"""How bundles travel from their origin to every device (broadcast trees) or to a single one (unicast)."""
