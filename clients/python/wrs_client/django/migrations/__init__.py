"""The migrations of the table of markers."""
