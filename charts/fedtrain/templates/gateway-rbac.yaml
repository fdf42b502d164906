{{- if .Values.gateway.host }}
{{- $name := printf "%s-gateway" (include "fedtrain.fullname" .) }}
{{- $namespace := include "fedtrain.gatewayNamespace" . }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  namespace: {{ $namespace | quote }}
  labels:
    {{- include "fedtrain.gatewayLabels" . | nindent 4 }}
automountServiceAccountToken: false
{{- if .Values.rbac.create }}
---
# The gateway reads the work and the trainings of sites, and writes how the work goes.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  namespace: {{ $namespace | quote }}
  labels:
    {{- include "fedtrain.gatewayLabels" . | nindent 4 }}
rules:
- apiGroups: [fedtrain.dev]
  resources: [federatedsites]
  verbs: [list, watch]
- apiGroups: [fedtrain.dev]
  resources: [federatedtrainings]
  verbs: [list, watch]
- apiGroups: [fedtrain.dev]
  resources: [federatedsites/status]
  verbs: [update]
- apiGroups: [batch]
  resources: [jobs]
  verbs: [list, watch]
- apiGroups: [batch]
  resources: [jobs/status]
  verbs: [update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  namespace: {{ $namespace | quote }}
  labels:
    {{- include "fedtrain.gatewayLabels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $name }}
subjects:
- kind: ServiceAccount
  name: {{ $name }}
  namespace: {{ $namespace | quote }}
---
# RBAC cannot limit the gateway to the Jobs of sites.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $namespace }}-{{ $name }}
  labels:
    {{- include "fedtrain.gatewayLabels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    namespaceSelector:
      matchLabels: {kubernetes.io/metadata.name: {{ $namespace | quote }}}
    resourceRules:
    - apiGroups: [batch]
      apiVersions: [v1]
      operations: [UPDATE]
      resources: [jobs, jobs/status]
  matchConditions:
  - name: gateway
    expression: request.userInfo.username == 'system:serviceaccount:{{ $namespace }}:{{ $name }}'
  validations:
  - expression: oldObject.spec.?managedBy.orValue('') == 'fedtrain.dev/site'
    message: "the gateway may change only Jobs of sites, which have spec.managedBy: fedtrain.dev/site"
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $namespace }}-{{ $name }}
  labels:
    {{- include "fedtrain.gatewayLabels" . | nindent 4 }}
spec:
  policyName: {{ $namespace }}-{{ $name }}
  validationActions: [Deny]
{{- end }}
{{- end }}
