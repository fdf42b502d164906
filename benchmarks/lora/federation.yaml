# Three participants with text of different kinds train one LoRA adapter of a frozen base model.
# Only the adapter travels.
apiVersion: fedtrain.dev/v1alpha1
kind: FederatedTraining
metadata:
  name: lora
spec:
  rounds: 5
  model:
    init: {}
    base: {claimName: base, path: base}     # all participants must have the same files
  adapters: {aggregation: Product, rank: 8}
  weight: {by: Tokens}
  evaluation: {by: Participants, every: 5}
  trainer:
    command: [python, train.py]
  participants:
  - name: docs
    trainer: {args: [--text, docs]}
  - name: headers
    trainer: {args: [--text, headers]}
  - name: licenses
    trainer: {args: [--text, licenses]}
