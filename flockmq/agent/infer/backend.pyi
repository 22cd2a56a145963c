# For type checkers only; at run time flockmq/earlier_names.py makes this name an alias.
from flockmq_agent.core.interfaces.backend import *  # noqa: F403 - an alias has all names
