"""The page for the owner of a site's data, in words that need no glossary.

`values` is what `owner.state` collects, and `document` renders it, with a module for each
section: `requests`, `running`, `privacy`, `outcomes` and `audit`.
"""
