"""The Kubernetes objects of a training.

`jobs` makes Jobs and Services, `volumes` makes the volumes of pods, and `network` makes
NetworkPolicies. `labels` defines the labels by which the operator finds these objects. `reading`
reads the state of Jobs and pods. `remote` describes the tasks of participants at sites outside the
cluster, and `reported` the status of the Jobs for these tasks. `news` decides which watch events
need a reconciliation.
"""
