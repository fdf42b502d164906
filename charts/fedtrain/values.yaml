# All values of the chart with their defaults. Helm refuses unknown names.
# `make manifests` copies the comment above a field to values.schema.json and README.md.

# Image of the controller: the operator, and the pods that prepare, import and aggregate.
image:
  # Repository of the image, without a tag.
  repository: fedtrain/controller
  # Tag of the image; if empty, the chart's appVersion.
  tag: ""
  # Digest of the image, like "sha256:...". The digest replaces the tag.
  digest: ""
  # When the operator's pods pull the image: Always, IfNotPresent or Never.
  pullPolicy: IfNotPresent
# Secrets with which the operator's pods pull from a private registry, as [{name: ...}]. Pods that
# aggregate run in their training's namespace, and use the secrets of its default ServiceAccount.
imagePullSecrets: []

# Replaces the chart's name in names and labels.
nameOverride: ""
# Name of all objects; if empty, made of the names of release and chart.
fullnameOverride: ""

# The namespaces whose trainings the operator runs.
watch:
  # The operator runs the trainings of this namespace; if empty, of the release's namespace.
  namespace: ""
  # Run the trainings of all namespaces. The operator's Roles become ClusterRoles.
  clusterWide: false

# The CustomResourceDefinitions.
crds:
  # Install and upgrade the CustomResourceDefinitions with the chart. Only one release of a cluster
  # should install them.
  enabled: true
  # Keep the CustomResourceDefinitions, and so all trainings, when the release is uninstalled.
  keep: true

# Permissions of the operator and of users.
rbac:
  # Create the operator's roles and their bindings; if false, you create them yourself.
  create: true
  # Let users with the role `admin` or `edit` write trainings, and users with `view` read them.
  aggregate: true

# ServiceAccount of the operator.
serviceAccount:
  # Create the ServiceAccount; if false, it must exist.
  create: true
  # Name of the ServiceAccount; if empty, the name of all objects, or `default` if create is false.
  name: ""
  # Annotations of the ServiceAccount, for example for the identity service of a cloud.
  annotations: {}

# Number of operator pods. One pod runs the trainings. If this pod fails, another takes over within
# seconds.
replicas: 1
# Number of trainings that the operator handles at once. The operator mostly waits for the API
# server.
workers: 16
# Level of the operator's log: DEBUG, INFO, WARNING or ERROR.
logLevel: INFO

# Keeps operator pods running while nodes are drained.
podDisruptionBudget:
  # Create a PodDisruptionBudget if there are two or more replicas. Then only one operator pod can
  # be evicted at a time.
  enabled: true

# Connections of the operator's pods. Pods of trainings have their own policies.
networkPolicy:
  # Create a NetworkPolicy. The policy allows connections to the metrics port, and from the operator
  # to DNS, the API server and the hubs of trainings. The policy is off by default, because clusters
  # differ in the address of the API server.
  enabled: false
  # Address of the API server.
  apiServer:
    # Addresses of the API server, like ["10.0.0.1/32"]; if empty, any address.
    cidrs: []
    # Ports of the API server: the port of its Service, and the port of the server itself.
    ports: [443, 6443]

# Resources of the operator's container.
resources:
  # Requests of the operator's container.
  requests: {cpu: 50m, memory: 128Mi}
  # Limits of the operator's container. Set no CPU limit: a throttled operator can lose its lease.
  limits: {memory: 512Mi}
# Seconds in which the operator finishes a write and releases its lease when it is stopped.
terminationGracePeriodSeconds: 30
# Annotations of the operator's pods.
podAnnotations: {}
# Additional labels of the operator's pods.
podLabels: {}
# Labels of the nodes that the operator may run on.
nodeSelector: {}
# Taints that the operator's pods tolerate.
tolerations: []
# Affinity of the operator's pods.
affinity: {}
# How operator pods are spread over nodes; if empty, on different nodes if possible.
topologySpreadConstraints: []
# The PriorityClass of the operator's pods.
priorityClassName: ""

# Metrics for Prometheus.
metrics:
  # Port of the operator's pods and their Service, for /metrics, /healthz and /readyz.
  port: 8080
  # The Service of the metrics port.
  service:
    # Create the Service.
    enabled: true
    # Annotations of the Service, for example those by which your Prometheus finds it.
    annotations: {}
  # A ServiceMonitor for the Prometheus operator. Any other Prometheus must set honor_labels: true,
  # because the label `namespace` is that of the training, not of the operator.
  serviceMonitor:
    # Create a ServiceMonitor, which needs the Service.
    enabled: false
    # Labels by which your Prometheus selects the ServiceMonitor.
    labels: {}
    # The time between two scrapes.
    interval: 15s
  # A PodMonitor, which scrapes the operator's pods without a Service. Enable either the
  # ServiceMonitor or the PodMonitor.
  podMonitor:
    # Create a PodMonitor.
    enabled: false
    # Labels by which your Prometheus selects the PodMonitor.
    labels: {}
    # The time between two scrapes.
    interval: 15s
  # Alerts for the Prometheus operator. docs/how-to/runbooks/ has a page for each. Any other
  # Prometheus can read the chart's alerts/rules.yaml.
  prometheusRule:
    # Create a PrometheusRule.
    enabled: false
    # Labels by which your Prometheus selects the PrometheusRule.
    labels: {}

# Dashboards for Grafana.
dashboard:
  # Create a ConfigMap with the dashboards.
  enabled: true
  # Labels by which Grafana's sidecar finds the ConfigMap.
  labels: {grafana_dashboard: "1"}
  # Annotations of the ConfigMap, for example the folder of the dashboards in Grafana.
  annotations: {grafana_folder: fedtrain}

# The gateway, to which the agents of participants' sites connect.
gateway:
  # Host name of the gateway, like fed.example.org; if empty, no gateway runs.
  host: ""
  # The Ingress, which ends TLS and passes the sites' requests on to the gateway.
  ingress:
    # The IngressClass; if empty, the cluster's default.
    className: ""
    # The certificate of the host.
    tls:
      # Secret with the certificate in the gateway's namespace; if empty, the ingress controller
      # chooses the certificate.
      secretName: ""
    # Annotations of the Ingress. The default lets two controllers with nginx accept the 32 MiB that
    # a site sends at once. Sites send less after a refusal.
    annotations: {nginx.ingress.kubernetes.io/proxy-body-size: 32m, nginx.org/client-max-body-size: 32m}
  # The claim `fedtrain-sites`, which trainings with participants at sites use as their exchange.
  exchange:
    # Size of the claim, like 500Gi; if empty, you create the claim yourself.
    size: ""
    # The StorageClass of the claim; if empty, the cluster's default.
    storageClassName: ""
    # Access mode of the claim. Gateway, aggregator and participants run on different nodes, so only
    # a cluster with one node can do without ReadWriteMany.
    accessMode: ReadWriteMany
  # Group that owns the files on the claim; if null, the cluster chooses the group (OpenShift).
  fsGroup: 65532
  # Resources of the gateway's container.
  resources:
    # Requests of the gateway's container.
    requests: {cpu: 100m, memory: 128Mi}
    # Limits of the gateway's container.
    limits: {memory: 512Mi}

# A site: this cluster does the work of participants for a coordinator in another cluster.
site:
  # Name of the site, as the coordinator knows it. With a name, the chart installs the agent of the
  # site and the CRD of its consents, in place of the operator.
  name: ""
  # Address of the coordinator's gateway, like https://fed.example.org.
  gateway: ""
  # Certificates of the only CAs that the agent trusts, as PEM text; if empty, the CAs of the image.
  # Use `--set-file site.caFile=ca.pem`.
  caFile: ""
  # Address of the proxy through which the agent reaches the gateway, like http://proxy:3128; if
  # empty, no proxy. The agent needs no proxy for its own API server.
  proxy: ""
  # Secret with the site's `key`, and with `ca.crt` for a private CA; if empty, the chart makes a
  # Secret with a random key. Tools that render the chart without a cluster, such as Argo CD, need a
  # Secret of yours.
  secretName: ""
  # Let the participants' pods use the cluster's DNS, through which a script can send data out. If
  # false, only participants with one node can run.
  dns: true
  # The claim `fedtrain-site`, with the site's models, outputs and privacy ledger. Helm keeps it
  # when you uninstall the release.
  exchange:
    # Size of the claim, like 200Gi; if empty, you create the claim yourself.
    size: ""
    # The StorageClass of the claim; if empty, the cluster's default.
    storageClassName: ""
    # Access mode of the claim. The agent and the participants run on different nodes, so only a
    # cluster with one node can do without ReadWriteMany.
    accessMode: ReadWriteMany
  # Group that owns the files on the claim; if null, the cluster chooses the users and groups of all
  # pods (OpenShift).
  fsGroup: 65532
  # Resources of the agent's container.
  resources:
    # Requests of the agent's container.
    requests: {cpu: 50m, memory: 128Mi}
    # Limits of the agent's container.
    limits: {memory: 512Mi}

# The tracker: a pod that sends the rounds of trainings with spec.tracking to MLflow or TensorBoard.
tracking:
  # Run the tracker, which needs mlflow.uri, tensorboard.claimName, or both. If false, users get a
  # warning when they apply a training with spec.tracking.
  enabled: false
  # Image of the tracker: the controller with the clients of MLflow and TensorBoard.
  image:
    # Repository of the image, without tag and digest.
    repository: fedtrain/tracker
    # Tag of the image; if empty, the chart's appVersion.
    tag: ""
    # Digest of the image, like "sha256:...". The digest replaces the tag.
    digest: ""
    # When the tracker's pod pulls the image: Always, IfNotPresent or Never.
    pullPolicy: IfNotPresent
  # The MLflow server.
  mlflow:
    # URL of the MLflow server, http or https; if empty, nothing is sent to MLflow. Trainings choose
    # their experiment, but not the server.
    uri: ""
    # Secret in the release's namespace with MLFLOW_TRACKING_TOKEN, or MLFLOW_TRACKING_USERNAME and
    # MLFLOW_TRACKING_PASSWORD; if empty, no login.
    secretName: ""
  # Event files for TensorBoard.
  tensorboard:
    # Claim in the release's namespace for the event files; if empty, no event files.
    claimName: ""
  # Group that owns the files on TensorBoard's claim; if null, the cluster chooses the group
  # (OpenShift).
  fsGroup: 65532
  # Resources of the tracker's container.
  resources:
    # Requests of the tracker's container.
    requests: {cpu: 20m, memory: 192Mi}
    # Limits of the tracker's container.
    limits: {memory: 512Mi}
