# Three hospitals teach a pretrained language model which specialty treats a diagnosis.
# `make finetune` runs this file; docs/tutorial/finetune.md explains it.
apiVersion: fedtrain.dev/v1alpha1
kind: FederatedTraining
metadata: {name: specialties}
spec:
  rounds: 4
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
    steps: 10                               # in each round
    batchSize: 8
    learningRate: 0.001
  adapters: {aggregation: Product, rank: 8} # LoRA; leave out to train all weights
  evaluation: {by: Participants, every: 4, baselines: [Initial, Alone]}
  participants:
  - {name: north, data: {claimName: north}} # a PVC, or a directory on a laptop
  - {name: south, data: {claimName: south}}
  - {name: west, data: {claimName: west}}
  # Only a cluster needs the rest.
  trainer: {image: registry.example.com/fedtrain/recipes:0.5.0}
  exchange: {size: 2Gi, accessModes: [ReadWriteOnce]}  # the volume for models and updates
