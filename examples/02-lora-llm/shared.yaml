# The training of federation.yaml with shared noise; README.md has the commands and the result.
apiVersion: fedtrain.dev/v1alpha1
kind: FederatedTraining
metadata: {name: specialties-shared}
spec:
  rounds: 20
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
    maxLength: 256
  adapters: {rank: 8}
  privacy:
    budget: {epsilon: 8, delta: 0.00001}
    noise: Shared
    sampleRate: 0.06                        # as much work as private.yaml, for two cores
    roster: "00000000000000000000000000000000"  # replace with your roster's fingerprint
    keyHolders: [north, south]
  strategy: {name: FedAdam}
  quorum: {minimum: 3}
  evaluation:                               # the participants' own scores would stay with them
    evaluator: {name: registry, data: {claimName: registry}}
    every: 20
  participants:
  - name: north
    data: {claimName: north}
    scratch: {claimName: north-scratch}
    identity: {secretName: north}
  - name: south
    data: {claimName: south}
    scratch: {claimName: south-scratch}
    identity: {secretName: south}
  - name: west
    data: {claimName: west}
    scratch: {claimName: west-scratch}
    identity: {secretName: west}
  # Only a cluster needs the rest.
  trainer: {image: registry.example.com/fedtrain/recipes:0.13.0}
  exchange: {size: 2Gi}
