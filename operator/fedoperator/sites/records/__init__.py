"""What a site stores, and the words for it: consents, ledgers, the audit log, trials and results.

The agent and the owner's commands never import each other. They meet only in these records.
"""
