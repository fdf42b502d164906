"""Small utilities that several packages share. They import only the standard library."""
