"""The gateway between a site and the backbone: what it imports from other sites, and exports to them."""
