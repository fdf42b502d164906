"""`fedtrain run`: the operator's control loop on one machine, without Kubernetes.

`runner` calls the same `decide` as the controller and carries out its plans with
`fedoperator.runtime`, while `validation` stands in for the API server.
"""
