# The hospitals north and south train at their own sites, and west also coordinates.
# docs/tutorial/sites.md has all commands.
apiVersion: fedtrain.dev/v1alpha1
kind: FederatedTraining
metadata: {name: specialties}
spec:
  rounds: 2
  pods: Resident                            # keep the model loaded between tasks
  model:
    base: {hub: HuggingFaceTB/SmolLM2-135M-Instruct}
  recipe:
    name: SFT
    data:
      files: [train.csv]
      testFiles: [test.csv]
      columns: {prompt: diagnosis, completion: specialty}
      oneRecordPerPatient: true             # we pretend that each diagnosis is another person's
    systemPrompt: Answer cardiology, dermatology, gastroenterology, neurology, pulmonology or urology.
    steps: 2                                # far too few, so that the tutorial is quick
    batchSize: 8
    learningRate: 0.003
  evaluation: {by: Participants, every: 2, baselines: [Initial]}
  privacy:
    budget: {epsilon: 8, delta: 0.00001}    # differential privacy for each person
    roster: "00000000000000000000000000000000"  # replace with your roster's fingerprint
    keyHolders: [north, south]              # sealed updates, whose sum both must open
  # Sealed updates need the next four fields.
  adapters: {aggregation: FrozenA, rank: 8} # the kind of LoRA whose updates can simply be added
  weight: {by: Uniform}
  quorum: {minimum: 3, deadline: 1h}        # a round waits this long for a site
  strategy: {name: FedAvg, normBound: 10}   # above the norm of any update
  participants:
  - name: west                              # the first participant makes the initial adapter
    data: {claimName: west}
    scratch: {claimName: west-scratch}      # for its privacy ledger
    identity: {secretName: west}
  - {name: north, site: north}              # a site chooses its data, and keeps its identity
  - {name: south, site: south}
