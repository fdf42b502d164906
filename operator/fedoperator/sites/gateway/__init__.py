"""The gateway: the coordinator's HTTPS server, to which the agents of all sites connect.

`server` checks the sites' keys, offers work to the sites, and stores their reports. `transfer`
sends global models to sites, and receives their outputs. `refusals` defines the errors with which
the gateway refuses a request. `serving` runs the server until SIGTERM.

`models` and `basemodels` say which files a site may read, and `allowed` what a site may send.
`receiving` reads the bodies of requests, and `outputs` publishes a site's output when all its files
have arrived. `silence` notes which sites have stopped asking for work.

`works` defines the interface by which the gateway reads the work of all sites. `folder` reads this
work from files of `fedtrain run --listen`, and `jobs` from the remote Jobs of a cluster. `cluster`
starts the gateway of a cluster, `presence` writes the status of its FederatedSites, and `metrics`
counts requests and bytes for Prometheus.

The gateway can read again everything that it remembers between two requests, so it may be killed
at any time.
"""
