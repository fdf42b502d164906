{{- if and .Values.metrics.prometheusRule.enabled (not .Values.site.name) }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "fedtrain.fullname" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "fedtrain.labels" . | nindent 4 }}
    {{- with .Values.metrics.prometheusRule.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  {{- $alerts := .Files.Get "alerts/rules.yaml" | fromYaml }}
  {{- range $alerts.groups }}
  {{- range .rules }}
  {{- $_ := set . "expr" (include "fedtrain.scopedQuery" (list $ .expr)) }}
  {{- if $.Values.metrics.prometheusRule.runbookUrl }}
  {{- $url := printf "%s#%s" $.Values.metrics.prometheusRule.runbookUrl (lower .alert) }}
  {{- $_ := set .annotations "runbook_url" $url }}
  {{- end }}
  {{- end }}
  {{- end }}
  {{- toYaml $alerts | nindent 2 }}
{{- end }}

{{/* A query that reads only this release's series. Pass (list . QUERY). The operator's own series
have the namespace of its pod, unless Prometheus adds no such label. */}}
{{- define "fedtrain.scopedQuery" -}}
{{- $root := index . 0 -}}
{{- $query := regexReplaceAll `(fedtrain_\w+)([^\w{])` (index . 1) "${1}{}${2}" -}}
{{- if contains "fedtrain_operator_" $query -}}
{{- $query = regexReplaceAll `(fedtrain_\w+\{)` $query (printf `${1}namespace=~"%s|",` $root.Release.Namespace) -}}
{{- else if include "fedtrain.watched" $root -}}
{{- $query = regexReplaceAll `(fedtrain_\w+\{)` $query (printf `${1}namespace="%s",` (include "fedtrain.watched" $root)) -}}
{{- end -}}
{{- $query | replace ",}" "}" | replace "{}" "" -}}
{{- end -}}
