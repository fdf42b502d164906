"""What the owner of a site's data sees and does, in a terminal or on the web page.

It reads and writes the site's records, and never imports the agent.
"""
