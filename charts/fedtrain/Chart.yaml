apiVersion: v2
name: fedtrain
description: Federated training of large models as a Kubernetes resource
type: application
version: 0.13.0
appVersion: 0.13.0
# podFailurePolicy, podReplacementPolicy and the CEL rules of the CRDs are all there from here on.
kubeVersion: ">=1.32.0-0"
keywords: [federated-learning, pytorch, machine-learning, operator]
maintainers: [{name: The fedtrain authors}]
annotations:
  artifacthub.io/category: ai-machine-learning
  artifacthub.io/license: Apache-2.0
  # Before 1.0 the API is v1alpha1.
  artifacthub.io/prerelease: "true"
  artifacthub.io/operator: "true"
  artifacthub.io/operatorCapabilities: Seamless Upgrades
  artifacthub.io/images: |
    - name: controller
      image: registry.example.com/fedtrain/controller:0.13.0
  artifacthub.io/crds: |
    - kind: FederatedTraining
      version: v1alpha1
      name: federatedtrainings.fedtrain.dev
      displayName: Federated training
      description: The training of one model over data that never leaves its owners.
    - kind: FederatedRound
      version: v1alpha1
      name: federatedrounds.fedtrain.dev
      displayName: Federated round
      description: The record of one round, written by the operator alone.
    - kind: FederatedSite
      version: v1alpha1
      name: federatedsites.fedtrain.dev
      displayName: Federated site
      description: A cluster or machine of an owner of data, behind a firewall of its own.
    - kind: FederatedConsent
      version: v1alpha1
      name: federatedconsents.fedtrain.dev
      displayName: Federated consent
      description: The decision of an owner of data about one participant of a training.
    - kind: FederatedAllowlist
      version: v1alpha1
      name: federatedallowlists.fedtrain.dev
      displayName: Federated allowlist
      description: The images, claims and Secrets that the Jobs of a site's agent may use.
  artifacthub.io/crdsExamples: |
    - apiVersion: fedtrain.dev/v1alpha1
      kind: FederatedTraining
      metadata: {name: digits}
      spec:
        rounds: 10
        quorum: {minimum: 2, deadline: 30m}
        trainer:
          image: registry.example.com/digits
          command: [torchrun, train.py]
        participants:
        - name: hospital-a
        - name: hospital-b
          trainer:
            nodes: 2
            processesPerNode: 4
            resources: {requests: {cpu: 8, memory: 24Gi}, limits: {nvidia.com/gpu: 4}}
        - name: hospital-c
          data: {claimName: hospital-c-data}
        exchange: {size: 20Gi}
  artifacthub.io/changes: |
    - kind: added
      description: FederatedTraining and FederatedRound, and the operator that sees to them
    - kind: added
      description: FederatedSite, and a gateway for participants in clusters of their own
    - kind: added
      description: FederatedConsent, and the agent of a site, with site.name
    - kind: added
      description: helm test, PodMonitor, PodDisruptionBudget, a NetworkPolicy of the operator's own
