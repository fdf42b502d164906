"""The operator on a cluster: it watches trainings, asks the function `decide` for a plan, and
carries the plan out.

`events` receives the API server's watch events through the library kopf. `watch` tells `workqueue`
which trainings have changed. `workqueue` runs one reconciliation per training at a time.
`reconcile` lists the Jobs, reads the training and its FederatedRounds, and calls `decide`. `commit`
carries out the plan of `decide`, with the requests of `client` and `api`. `outdated` reads Jobs by
name before the operator replaces their resident pods.

`leader` elects the operator pod that may reconcile trainings: the holder of a Lease. `telemetry`
exports metrics, and `health` answers the kubelet's probes.
"""
