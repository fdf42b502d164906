{{- define "fedtrain.siteSelector" -}}
{{ include "fedtrain.instance" . }}
app.kubernetes.io/component: agent
{{- end -}}

{{- define "fedtrain.siteLabels" -}}
{{ include "fedtrain.siteSelector" . }}
{{ include "fedtrain.about" . }}
{{- end -}}

{{/* The site's key: the one in the cluster, or else 256 random bits. All templates of a rendering share
the random key. Without a cluster, as in `helm template`, each rendering has another one. */}}
{{- define "fedtrain.siteKey" -}}
{{- if not (hasKey .Values.site "randomKey") -}}
{{- $_ := set .Values.site "randomKey" (randBytes 32 | sha256sum) -}}
{{- end -}}
{{- $name := default (printf "%s-agent" (include "fedtrain.fullname" .)) .Values.site.secretName -}}
{{- $secret := lookup "v1" "Secret" .Release.Namespace $name -}}
{{- dig "data" "key" (b64enc .Values.site.randomKey) $secret | b64dec -}}
{{- end -}}

{{/* Variables of an admission policy: a Job's pod labels and annotations, the keys of those that are
neither fedtrain's own nor from trainingPods (see api/pod_defaults.py), and the default pull secrets. */}}
{{- define "fedtrain.sitePodVariables" -}}
{{- $pods := default dict .Values.trainingPods -}}
{{- $labels := dict -}}
{{- $annotations := dict -}}
{{- if not $pods.allowSidecars -}}
{{- $_ := set $labels "sidecar.istio.io/inject" "false" -}}
{{- $_ = set $annotations "linkerd.io/inject" "disabled" -}}
{{- end -}}
{{- if .Values.site.resident -}}
{{- $_ := set $labels "fedtrain.dev/resident" "true" -}}
{{- end -}}
{{- if not $pods.allowConsolidation -}}
{{- $_ := set $annotations "karpenter.sh/do-not-disrupt" "true" -}}
{{- $_ = set $annotations "cluster-autoscaler.kubernetes.io/safe-to-evict" "false" -}}
{{- end -}}
- name: labels
  expression: dyn(object.spec.template).?metadata.?labels.orValue({})
- name: annotations
  expression: dyn(object.spec.template).?metadata.?annotations.orValue({})
- name: defaultLabels
  expression: {{ include "fedtrain.cel" (mergeOverwrite $labels (default dict $pods.labels)) }}
- name: defaultAnnotations
  expression: {{ include "fedtrain.cel" (mergeOverwrite $annotations (default dict $pods.annotations)) }}
- name: defaultPullSecrets
  expression: {{ include "fedtrain.cel" (default list $pods.imagePullSecrets) }}
- name: addedLabels
  expression: >-
    variables.labels.filter(key, !(key in [
      'app.kubernetes.io/managed-by', 'fedtrain.dev/site', 'fedtrain.dev/training',
      'fedtrain.dev/role', 'fedtrain.dev/round', 'fedtrain.dev/attempt', 'fedtrain.dev/participant',
      'batch.kubernetes.io/controller-uid', 'batch.kubernetes.io/job-name', 'controller-uid', 'job-name'
    ]) && !(key in variables.defaultLabels && variables.defaultLabels[key] == variables.labels[key]))
- name: addedAnnotations
  expression: >-
    variables.annotations.filter(key, !(key in variables.defaultAnnotations &&
      variables.defaultAnnotations[key] == variables.annotations[key]))
{{- end -}}

{{/* A value as a CEL expression in a YAML string, so that no text in it can become code. */}}
{{- define "fedtrain.cel" -}}
{{- printf "dyn(%s)" (toJson .) | quote -}}
{{- end -}}
