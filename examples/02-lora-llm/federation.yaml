# Three hospitals teach a pretrained language model which specialty treats a diagnosis.
# `make run` runs this file; docs/tutorial/finetune.md explains it.
apiVersion: fedtrain.dev/v1alpha1
kind: FederatedTraining
metadata: {name: specialties}
spec:
  rounds: 8
  pods: Resident                            # keep workers running between rounds
  model:
    base: {hub: HuggingFaceTB/SmolLM2-135M-Instruct}
  recipe:
    name: SFT                               # the built-in supervised fine-tuning
    data:
      files: ["train.*"]                    # in each participant's data folder
      testFiles: ["test.*"]
      columns: {prompt: diagnosis, completion: specialty}
    systemPrompt: Answer cardiology, dermatology, gastroenterology, neurology, pulmonology or urology.
    steps: 3                                # in each round, with eight records each
    learningRate: 0.002
    schedule: Linear                        # the rate falls to zero over all rounds
    loraLayers: 15                          # adapt only the upper half of the model, to save time
    maxNewTokens: 12                        # let the evaluations write answers
  adapters: {aggregation: Product, rank: 8} # LoRA; leave out to train all weights
  evaluation: {every: 2, baselines: [Initial]}
  keep: {metric: accuracy}                  # the main metric; for text, the default is chrF
  participants:
  - {name: north, data: {claimName: north}} # a PVC, or a directory on a laptop
  - {name: south, data: {claimName: south}}
  - {name: west, data: {claimName: west}}
  # Only a cluster needs the rest.
  trainer: {image: registry.example.com/fedtrain/recipes:0.13.0}
  exchange: {size: 2Gi, access: Served}  # the volume for models and updates
