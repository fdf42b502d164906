{{- if .Values.rbac.aggregate }}
{{- $name := printf "%s-%s" .Release.Namespace (include "fedtrain.fullname" .) }}
{{- $written := "federatedtrainings" }}
{{- $read := "federatedtrainings, federatedrounds" }}
{{- if .Values.site.name }}
{{- $written = "federatedconsents, federatedallowlists" }}
{{- $read = $written }}
{{- end }}
# Permissions of users. Kubernetes adds them to its default roles.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $name }}-edit
  labels:
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
    {{- include "fedtrain.labels" . | nindent 4 }}
rules:
- apiGroups: [fedtrain.dev]
  resources: [{{ $written }}]
  verbs: [create, update, patch, delete]
{{- if .Values.gateway.host }}
- apiGroups: [fedtrain.dev]
  resources: [federatedsites]
  verbs: [create, update, patch, delete]
{{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $name }}-view
  labels:
    rbac.authorization.k8s.io/aggregate-to-view: "true"
    {{- include "fedtrain.labels" . | nindent 4 }}
rules:
- apiGroups: [fedtrain.dev]
  resources: [{{ $read }}]
  verbs: [get, list, watch]
{{- if .Values.gateway.host }}
- apiGroups: [fedtrain.dev]
  resources: [federatedsites]
  verbs: [get, list, watch]
{{- end }}
{{- end }}
