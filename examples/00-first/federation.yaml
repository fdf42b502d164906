apiVersion: fedtrain.dev/v1alpha1
kind: FederatedTraining
metadata:
  name: first
spec:
  rounds: 3
  pods: Resident  # each hospital's process stays from round to round
  trainer:
    image: registry.example.com/fedtrain/trainer:0.13.0  # a laptop needs no image
    command: [python, train.py]
  participants:
  - name: north
    trainer: {env: [{name: PART, value: "0"}]}
  - name: south
    trainer: {env: [{name: PART, value: "1"}]}
  - name: west
    trainer: {env: [{name: PART, value: "2"}]}
  quorum: {minimum: 2, deadline: 10m}  # a round needs two updates, and waits this long for the third
  evaluation: {by: north}
  parameters: {steps: 40}
  exchange: {size: 1Gi}
