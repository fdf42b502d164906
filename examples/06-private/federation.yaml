# Five hospitals train one model of handwritten digits within a privacy budget for each patient.
#
#   fedtrain run federation.yaml --out out      on this machine: processes instead of pods
#   kubectl apply -f federation.yaml            on a cluster; README.md says what it needs
#
# Each hospital keeps a ledger of its patients' budget on its own scratch volume. The registry
# measures the models with images that nobody trains on.
apiVersion: fedtrain.dev/v1alpha1
kind: FederatedTraining
metadata:
  name: private
spec:
  rounds: 10
  pods: Resident    # processes and pods stay between rounds
  privacy:
    budget: {epsilon: 3, delta: 0.00001}   # for each patient, over all rounds
  quorum: {minimum: 4}                     # training continues if one hospital fails
  evaluation: {evaluator: {name: registry}}
  trainer:
    image: fedtrain-private
    command: [python, train.py]
    resources:
      requests: {cpu: 100m, memory: 512Mi}
  participants:
  - {name: hospital-a, scratch: {claimName: hospital-a}, trainer: {env: [{name: PART, value: "0"}]}}
  - {name: hospital-b, scratch: {claimName: hospital-b}, trainer: {env: [{name: PART, value: "1"}]}}
  - {name: hospital-c, scratch: {claimName: hospital-c}, trainer: {env: [{name: PART, value: "2"}]}}
  - {name: hospital-d, scratch: {claimName: hospital-d}, trainer: {env: [{name: PART, value: "3"}]}}
  - {name: hospital-e, scratch: {claimName: hospital-e}, trainer: {env: [{name: PART, value: "4"}]}}
  exchange: {size: 1Gi}
