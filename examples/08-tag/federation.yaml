# Three hospitals teach an encoder to find diseases and drugs in notes; README.md has the commands.
apiVersion: fedtrain.dev/v1alpha1
kind: FederatedTraining
metadata: {name: mentions}
spec:
  rounds: 4
  pods: Resident                            # keep workers running between rounds
  model:
    base: {hub: sentence-transformers/all-MiniLM-L6-v2}
  recipe:
    name: TokenClassification
    labels: [disease, drug]                 # the kinds of entities
    data:
      files: ["train.*"]                    # CoNLL, doccano or Label Studio
      testFiles: ["test.*"]
  evaluation: {every: 2}
  participants:
  - {name: north, data: {claimName: north}} # a PVC, or a directory on a laptop
  - {name: south, data: {claimName: south}}
  - {name: west, data: {claimName: west}}
  # Only a cluster needs this. It takes the image from the chart's trainingPods.recipesImage.
  exchange: {size: 2Gi, access: Served}  # the volume for models and updates
