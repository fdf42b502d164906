"""The FedAvg paper's 100 clients on MNIST, in `fedtrain run` and in Flower's simulation."""
