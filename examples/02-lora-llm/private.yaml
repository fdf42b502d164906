# The task of federation.yaml with a privacy budget; README.md has the command and the result.
apiVersion: fedtrain.dev/v1alpha1
kind: FederatedTraining
metadata: {name: specialties-private}
spec:
  rounds: 4
  pods: Resident
  model:
    base: {hub: HuggingFaceTB/SmolLM2-135M-Instruct}
  recipe:
    name: SFT
    data:
      files: ["train.*"]
      testFiles: ["test.*"]
      columns: {prompt: diagnosis, completion: specialty}
      oneRecordPerPatient: true             # we pretend that each diagnosis is another person's
    systemPrompt: Answer cardiology, dermatology, gastroenterology, neurology, pulmonology or urology.
    steps: 4                                # few, large steps, because each one adds noise
    batchSize: 40
    learningRate: 0.003
  adapters: {aggregation: Product, rank: 8}
  privacy:
    budget: {epsilon: 8, delta: 0.00001}
  evaluation:                               # the participants' own scores would stay with them
    evaluator: {name: registry, data: {claimName: registry}}
    every: 4
  participants:
  - {name: north, data: {claimName: north}, scratch: {claimName: north-scratch}}
  - {name: south, data: {claimName: south}, scratch: {claimName: south-scratch}}
  - {name: west, data: {claimName: west}, scratch: {claimName: west-scratch}}
  # Only a cluster needs the rest.
  trainer: {image: registry.example.com/fedtrain/recipes:0.13.0}
  exchange: {size: 2Gi}
