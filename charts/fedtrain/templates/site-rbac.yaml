{{- if .Values.site.name }}
{{- $name := printf "%s-agent" (include "fedtrain.fullname" .) }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "fedtrain.siteLabels" . | nindent 4 }}
automountServiceAccountToken: false
{{- if .Values.rbac.create }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "fedtrain.siteLabels" . | nindent 4 }}
rules:
- apiGroups: [fedtrain.dev]
  resources: [federatedconsents]
  verbs: [get, list, watch, create]
- apiGroups: [fedtrain.dev]
  resources: [federatedconsents/status]
  verbs: [update]
- apiGroups: [fedtrain.dev]
  resources: [federatedallowlists]
  verbs: [get, list, watch]
- apiGroups: [batch]
  resources: [jobs]
  verbs: [get, list, watch, create, delete]
- apiGroups: [scheduling.volcano.sh]
  resources: [podgroups]
  verbs: [delete]
- apiGroups: [""]
  resources: [pods]
  verbs: [list, delete]
- apiGroups: [""]
  resources: [events]
  verbs: [list]
- apiGroups: [""]
  resources: [persistentvolumeclaims]
  verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "fedtrain.siteLabels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $name }}
subjects:
- kind: ServiceAccount
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
{{- end }}
{{- end }}
