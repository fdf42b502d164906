# Two of seven participants attack: mallory forges files, and trudy submits well-formed updates that
# undo what the others learn. The training succeeds, and the model is good.
#
#   fedtrain run federation.yaml --out out      on this machine: processes instead of pods
#   kubectl apply -f federation.yaml            on a cluster; README.md says what it needs
#
# Every strategy refuses forged files. Against well-formed attacks only a robust strategy helps:
# MultiKrum keeps the updates that are closest to each other, here five of six.
apiVersion: fedtrain.dev/v1alpha1
kind: FederatedTraining
metadata:
  name: untrusted
spec:
  rounds: 5
  strategy: {name: MultiKrum, byzantine: 1}
  aggregation: {shards: 2}
  quorum: {minimum: 5}
  quarantine: {after: 0}              # otherwise mallory would be left out after three rounds
  evaluation: {by: ada}
  parameters: {lr: 0.5, localEpochs: 5, batch: 32}
  trainer:
    image: fedtrain-digits
    command: [python, train.py]
    resources:
      requests: {cpu: 100m, memory: 128Mi}
  participants:
  - {name: ada, trainer: {env: [{name: PART, value: "0"}]}}
  - {name: ben, trainer: {env: [{name: PART, value: "1"}]}}
  - {name: cleo, trainer: {env: [{name: PART, value: "2"}]}}
  - {name: dora, trainer: {env: [{name: PART, value: "3"}]}}
  - {name: emil, trainer: {env: [{name: PART, value: "4"}]}}
  - {name: mallory, trainer: {command: [python, forge.py]}}
  - {name: trudy, trainer: {env: [{name: PART, value: "5"}, {name: POISON, value: "20"}]}}
  exchange: {size: 1Gi}
