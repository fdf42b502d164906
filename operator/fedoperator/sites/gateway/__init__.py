"""The gateway: the coordinator's HTTPS server, to which the agents of all sites connect.

Start with `server`, which lists the routes. It reads tasks from a `task_store`, backed by remote
Jobs on a cluster and by files under `fedtrain run --listen`. The gateway can read again everything
that it remembers between requests, so it may be killed at any time.
"""
