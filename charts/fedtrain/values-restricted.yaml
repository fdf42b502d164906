# Values for a coordinator or a site on a cluster with strict rules. Keep the parts that your cluster
# needs, and replace the registry and the label with yours.

# The cluster assigns each pod's user and group. Remove this line unless you run OpenShift.
openshift: true

# The namespace denies traffic by default.
networkPolicy:
  enabled: true

# The chart's own pods need an image from your registry, a label, and limits.
image:
  repository: registry.example.com/fedtrain/controller
podLabels: &labels
  cost-center: research
resources: &resources
  # A whole core, because a throttled operator can lose its lease.
  limits: {cpu: "1", memory: 512Mi}
gateway:
  resources: *resources
site:
  resources: *resources
test:
  resources: *resources
tracking:
  image:
    repository: registry.example.com/fedtrain/tracker
  resources: *resources

# So do the pods of trainings, which also need a read-only root. A trainer's limits depend on its
# model, so they belong in the training or in a site's consent.
trainingPods:
  labels: *labels
  readOnlyRootFilesystem: true
  aggregationResources:
    limits: {cpu: "2", memory: 2Gi}
