"""Any text, for property tests."""

from hypothesis import strategies as st

CHARACTERS = st.characters(exclude_categories=["Cs"])
"""All that UTF-8 can encode. `st.text` draws from the same ones by default, but first encodes each, for seconds."""
