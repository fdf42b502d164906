"""What FedProx, SCAFFOLD and FedNova add to a participant's optimizer steps: terms and counters.

Of fedtrain, it imports only `contract` and `errors`.
"""
