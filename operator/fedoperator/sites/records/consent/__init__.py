"""Consents: what they cover, how they are stored, and how a request is put to the owner."""
