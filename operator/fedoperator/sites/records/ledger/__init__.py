"""Where a site's privacy ledgers are, and what they say when compared with the audit log."""
