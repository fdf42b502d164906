"""Validation of specs: the rules that span several fields, and the error messages for users."""
