{{/* What the chart's five pods share. Each template takes (list . COMPONENT), where COMPONENT is
operator, gateway, tracker, agent or test. After an upgrade with --reuse-values, newer values are missing. */}}

{{/* A pod's labels and annotations, and the start of its spec. Include it below `metadata:`, with the
same indentation. */}}
{{- define "fedtrain.pod" -}}
{{- $root := first . -}}
{{- $component := last . -}}
{{- $values := $root.Values -}}
{{- $labels := include "fedtrain.instance" $root | fromYaml -}}
{{- $_ := set $labels "app.kubernetes.io/component" $component -}}
{{- $annotations := dict -}}
{{- $spec := pick $values "imagePullSecrets" "nodeSelector" "tolerations" "affinity" "priorityClassName" -}}

{{- if eq $component "operator" -}}
  {{- /* NetworkPolicies of trainings allow pods with this label to connect to their hubs. */ -}}
  {{- $_ = set $labels "fedtrain.dev/component" "operator" -}}
  {{- $key := "kubectl.kubernetes.io/default-container" -}}
  {{- $_ = set $annotations $key (dig $key "operator" (default dict $values.podAnnotations)) -}}
{{- else if eq $component "gateway" -}}
  {{- $_ = set $spec "nodeSelector" (default $values.nodeSelector $values.gateway.nodeSelector) -}}
  {{- $_ = set $spec "tolerations" (default $values.tolerations $values.gateway.tolerations) -}}
  {{- $_ = set $spec "affinity" $values.gateway.affinity -}}
{{- else if ne $component "agent" -}}
  {{- /* A rule that keeps the operator's replicas apart could leave these pods without a node. */ -}}
  {{- $_ = set $spec "affinity" (pick (default dict $values.affinity) "nodeAffinity") -}}
{{- end -}}

{{- if eq $component "test" -}}
  {{- $labels = merge $labels (include "fedtrain.about" $root | fromYaml) -}}
  {{- $_ = set $annotations "helm.sh/hook" "test" -}}
  {{- /* The pod stays until the next test, because `helm test --logs` reads its log at the end. */ -}}
  {{- $_ = set $annotations "helm.sh/hook-delete-policy" "before-hook-creation" -}}
  {{- /* Helm waits for the pod to end, which a sidecar would prevent. */ -}}
  {{- $_ = set $labels "sidecar.istio.io/inject" "false" -}}
  {{- $_ = set $annotations "linkerd.io/inject" "disabled" -}}
{{- end }}
  labels:
    {{- merge $labels (default dict $values.podLabels) | toYaml | nindent 4 }}
  {{- with merge $annotations (default dict $values.podAnnotations) }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  enableServiceLinks: false
  securityContext:
    {{- include "fedtrain.podSecurity" . | nindent 4 }}
  {{- range $field, $value := $spec }}
  {{- if $value }}
  {{- dict $field $value | toYaml | nindent 2 }}
  {{- end }}
  {{- end }}
{{- end -}}

{{/* A pod's security context, as Pod Security "restricted" wants it. The user is set in the images and
not here, because some clusters (OpenShift) choose user ids themselves. */}}
{{- define "fedtrain.podSecurity" -}}
runAsNonRoot: true
seccompProfile: {type: RuntimeDefault}
{{- with include "fedtrain.fsGroup" . }}
fsGroup: {{ . }}
{{- end }}
{{- if has (last .) (list "gateway" "tracker" "agent") }}
{{- /* Also for a group that the cluster chooses, or the kubelet would walk the volume at every start. */}}
fsGroupChangePolicy: OnRootMismatch
{{- end }}
{{- /* These two share their volume with the trainings' pods. */}}
{{- if has (last .) (list "gateway" "agent") }}
{{- with ((first .).Values.trainingPods).supplementalGroups }}
supplementalGroups: {{ toJson . }}
{{- end }}
{{- end }}
{{- end -}}

{{/* The group of a pod's volume. It is empty if there is no volume, or the cluster chooses the group. */}}
{{- define "fedtrain.fsGroup" -}}
{{- $values := (first .).Values -}}
{{- $groups := dict "gateway" $values.gateway.fsGroup "tracker" ($values.tracking).fsGroup "agent" $values.site.fsGroup -}}
{{- $group := get $groups (last .) -}}
{{- if and $group (not $values.openshift) -}}
{{- int64 $group -}}
{{- end -}}
{{- end -}}

{{/* The image, resources, security context and probes of a pod's container. */}}
{{- define "fedtrain.container" -}}
{{- $root := first . -}}
{{- $component := last . -}}
{{- $values := $root.Values -}}
{{- $test := dict "requests" (dict "cpu" "10m" "memory" "32Mi") "limits" (dict "memory" "128Mi") -}}
{{- $resources := dict
  "operator" $values.resources
  "gateway" $values.gateway.resources
  "tracker" ($values.tracking).resources
  "agent" $values.site.resources
  "test" (mergeOverwrite $test (default dict ($values.test).resources))
-}}
{{- if eq $component "tracker" -}}
image: {{ include "fedtrain.imageOf" (list $root $values.tracking.image "tracker") | quote }}
imagePullPolicy: {{ include "fedtrain.pullPolicy" $values.tracking.image }}
{{- else -}}
image: {{ include "fedtrain.image" $root | quote }}
imagePullPolicy: {{ include "fedtrain.pullPolicy" $values.image }}
{{- end }}
resources:
  {{- get $resources $component | toYaml | nindent 2 }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
terminationMessagePolicy: FallbackToLogsOnError
{{- if has $component (list "operator" "gateway") }}
livenessProbe:
  httpGet: {path: /healthz, port: metrics}
  periodSeconds: 10
  timeoutSeconds: 5
  failureThreshold: 3
  initialDelaySeconds: 10
readinessProbe:
  httpGet: {path: /readyz, port: metrics}
  periodSeconds: 5
  timeoutSeconds: 5
{{- else if ne $component "test" }}
{{- $volume := "/site" }}
{{- if eq $component "tracker" }}
{{- $volume = ternary "/tmp" "/tensorboard" (empty $values.tracking.tensorboard.claimName) }}
{{- end }}
# This program has no port for probes. It is ready while its volume responds.
readinessProbe:
  exec:
    command: [python, -IS, -c, "import os, sys; os.statvfs(sys.argv[1])", {{ $volume }}]
  periodSeconds: 10
  timeoutSeconds: 5
{{- end }}
{{- end -}}
