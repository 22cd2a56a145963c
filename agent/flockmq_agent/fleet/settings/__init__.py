"""Fleet settings: JSON values that an operator signs once and all devices of a site read."""
