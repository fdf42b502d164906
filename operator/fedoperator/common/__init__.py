"""Small building blocks for the rest of the operator. Nothing here imports other fedtrain code.

`backoff`, `errors`, `escape`, `formatting` and `redaction` are pure, so even `api` and `rounds` may
use them.
"""
