# Five hospitals train one model of handwritten digits without showing each other an image.
#
#   fedtrain run federation.yaml --out out      on this machine: processes instead of pods
#   kubectl apply -f federation.yaml            on a cluster that has the image fedtrain-digits
#
# Each hospital has its own part of the data (see train.py), and these parts differ in size.
# hospital-c trains with two ranks on each of two nodes. To give each hospital few classes instead
# of a random part, add `env: [{name: SPLIT, value: shards}]` to spec.trainer.
apiVersion: fedtrain.dev/v1alpha1
kind: FederatedTraining
metadata:
  name: digits
spec:
  rounds: 10
  pods: Resident    # pods stay between rounds: 8 pods instead of 58
  # Three of five hospitals take part in each round; with this seed, each takes part in six rounds.
  selection: {fraction: 0.6, minimum: 2, seed: 248}
  quorum: {minimum: 2, deadline: 10m}
  evaluation: {by: hospital-a}
  parameters: {lr: 0.05, localEpochs: 5, batch: 64}
  trainer:
    image: fedtrain-digits
    command: [torchrun, train.py]
    resources:
      requests: {cpu: 100m, memory: 512Mi}
  participants:
  - name: hospital-a
    trainer: {args: [--part, "0", --parts, "5"]}
  - name: hospital-b
    trainer: {args: [--part, "1", --parts, "5"]}
  - name: hospital-c
    trainer: {args: [--part, "2", --parts, "5"], nodes: 2, processesPerNode: 2}
  - name: hospital-d
    trainer: {args: [--part, "3", --parts, "5"]}
  - name: hospital-e
    trainer: {args: [--part, "4", --parts, "5"]}
  exchange: {size: 2Gi, accessModes: [ReadWriteOnce]}
