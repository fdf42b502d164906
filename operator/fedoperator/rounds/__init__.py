"""Decides what the operator does next for a training.

Start at `decide`, which turns the stored rounds and the observed Jobs into a `Plan`; each other
module holds one behavior, such as the quorum or retries. Everything here is a pure function of its
arguments, so the controller, `fedtrain run` and the forecast all share it. It imports only `api`,
`common` and `fedtrain.contract`.
"""
