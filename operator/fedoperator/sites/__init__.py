"""Lets participants train at sites of their own, outside the coordinator's cluster.

`gateway`   is the coordinator's server, to which the agents of all sites connect.
`agent`     runs at a site, and does the work that the gateway offers to the site.
`keys`      makes and checks the key with which a site's agent authenticates itself.
`pieces`    says which files a site and the gateway exchange, and divides files into pieces.
`basefiles` says which files of a base model the gateway sends to a site.
`consent`   compares the request of a coordinator with the consent of the owner of the data.
`allowlist` derives from the consents what the API server lets the Jobs of an agent use.
"""
