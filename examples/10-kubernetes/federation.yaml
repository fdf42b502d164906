apiVersion: fedtrain.dev/v1alpha1
kind: FederatedTraining
metadata: {name: specialties}
spec:
  rounds: 8
  pods: Resident                            # keep the pods running between rounds
  model:
    base: {hub: HuggingFaceTB/SmolLM2-135M-Instruct}
  recipe:
    name: SFT                               # the built-in supervised fine-tuning
    data:
      files: [train.csv]                    # on each participant's claim
      testFiles: [test.csv]
      columns: {prompt: diagnosis, completion: specialty}
    systemPrompt: Answer cardiology, dermatology, gastroenterology, neurology, pulmonology or urology.
    steps: 3                                # in each round, with eight records each
    learningRate: 0.002
    schedule: Linear
    loraLayers: 15                          # adapt only the upper half of the model, to save time
    maxNewTokens: 12                        # let the evaluation write answers
  adapters: {aggregation: Product, rank: 8} # LoRA
  participants:
  - {name: north, data: {claimName: north}, scratch: {claimName: north-scratch}}
  - {name: south, data: {claimName: south}, scratch: {claimName: south-scratch}}
  - {name: west, data: {claimName: west}, scratch: {claimName: west-scratch}}
  quorum: {deadline: 1h}
  evaluation: {every: 8}
  keep: {metric: accuracy}
  exchange: {size: 2Gi}
  output: {claimName: models, merge: true}  # a whole model, in the folder `specialties`
