{{- if and .Values.rbac.create (not .Values.site.name) }}
{{- $everywhere := .Values.watch.clusterWide }}
{{- $name := include "fedtrain.fullname" . }}
{{- if $everywhere }}
{{- $name = printf "%s-%s" .Release.Namespace $name }}
{{- end }}
# Permissions of the operator in the namespaces of trainings. It uses each of them.
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ ternary "ClusterRole" "Role" $everywhere }}
metadata:
  name: {{ $name }}
  {{- if not $everywhere }}
  namespace: {{ include "fedtrain.watched" . | quote }}
  {{- end }}
  labels:
    {{- include "fedtrain.labels" . | nindent 4 }}
rules:
- apiGroups: [fedtrain.dev]
  resources: [federatedtrainings]
  verbs: [get, list, watch, patch]
- apiGroups: [fedtrain.dev]
  resources: [federatedtrainings/status, federatedrounds/status]
  verbs: [update]
- apiGroups: [fedtrain.dev]
  resources: [federatedrounds]
  verbs: [get, list, create, delete]
- apiGroups: [fedtrain.dev]
  resources: [federatedsites]
  verbs: [list]
- apiGroups: [batch]
  resources: [jobs]
  verbs: [get, list, watch, create, delete]
- apiGroups: [""]
  resources: [services, persistentvolumeclaims]
  verbs: [get, create]
- apiGroups: [""]
  resources: [secrets]
  verbs: [create]
- apiGroups: [networking.k8s.io]
  resources: [networkpolicies]
  verbs: [get, create]
- apiGroups: [scheduling.k8s.io]
  resources: [podgroups]
  verbs: [get, create]
- apiGroups: [scheduling.volcano.sh]
  resources: [podgroups]
  verbs: [delete]
- apiGroups: [kueue.x-k8s.io]
  resources: [workloads]
  verbs: [list]
- apiGroups: [""]
  resources: [pods]
  verbs: [list, delete]
- apiGroups: [""]
  resources: [events]
  verbs: [list, create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ ternary "ClusterRoleBinding" "RoleBinding" $everywhere }}
metadata:
  name: {{ $name }}
  {{- if not $everywhere }}
  namespace: {{ include "fedtrain.watched" . | quote }}
  {{- end }}
  labels:
    {{- include "fedtrain.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: {{ ternary "ClusterRole" "Role" $everywhere }}
  name: {{ $name }}
subjects:
- kind: ServiceAccount
  name: {{ include "fedtrain.serviceAccount" . | quote }}
  namespace: {{ .Release.Namespace | quote }}
---
# The lease by which replicas choose their leader. RBAC cannot limit `create` to one name.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ include "fedtrain.fullname" . }}-lease
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "fedtrain.labels" . | nindent 4 }}
rules:
- apiGroups: [coordination.k8s.io]
  resources: [leases]
  verbs: [create]
- apiGroups: [coordination.k8s.io]
  resources: [leases]
  resourceNames: [{{ include "fedtrain.fullname" . }}]
  verbs: [get, update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ include "fedtrain.fullname" . }}-lease
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "fedtrain.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ include "fedtrain.fullname" . }}-lease
subjects:
- kind: ServiceAccount
  name: {{ include "fedtrain.serviceAccount" . | quote }}
  namespace: {{ .Release.Namespace | quote }}
{{- end }}
