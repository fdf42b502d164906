"""Collects the values of the owner's page, with the functions that the site's commands use.

`reader` opens a site's folder or namespace, and the other modules each read one kind of record.
"""
