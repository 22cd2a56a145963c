"""The mappings behind a snapshot, such as readings and tables, and the functions that read their fields."""
