# The hospitals north and south train at their own sites, and west also coordinates.
# docs/tutorial/sites.md has all commands.
apiVersion: fedtrain.dev/v1alpha1
kind: FederatedTraining
metadata: {name: triage}
spec:
  rounds: 60                                # each is one step on everybody's data
  pods: Resident                            # keep workers running between rounds
  model:
    base: {hub: sentence-transformers/all-MiniLM-L6-v2}
  recipe:
    name: TextClassification
    freezeBase: true                        # train only a head
    labels: [infectious diseases, oncology, hematology, endocrinology, psychiatry, neurology,
      ophthalmology, otology, cardiology, pulmonology, gastroenterology, dermatology, orthopedics,
      urology, obstetrics, neonatology, medical genetics, trauma surgery]
    data:
      files: [train.jsonl]
      testFiles: [test.jsonl]
      columns: {text: diagnosis, label: specialty}
      oneRecordPerPatient: true             # we pretend that each diagnosis is another person's
  privacy:
    budget: {epsilon: 3, delta: 0.00001}    # differential privacy for each person
    noise: Shared
    roster: "00000000000000000000000000000000"  # replace with your roster's fingerprint
    keyHolders: [north, south]              # both must help to open a round's sum
  strategy: {name: FedAdam}
  quorum: {minimum: 3, deadline: 1h}        # a round waits this long for a site
  evaluation: {by: Participants, every: 60, baselines: [Initial, Alone]}
  personalization: {fineTune: {}}           # each hospital adapts the result for itself
  participants:
  - name: west                              # the first participant makes the initial model
    data: {claimName: west}
    scratch: {claimName: west-scratch}      # for its privacy ledger
    identity: {secretName: west}
  - {name: north, site: north}              # a site chooses its data, and keeps its identity
  - {name: south, site: south}
