{{- if .Values.site.name }}
{{- $name := printf "%s-agent" (include "fedtrain.fullname" .) }}
{{- $policy := printf "%s-%s" .Release.Namespace $name }}
{{- $account := printf "system:serviceaccount:%s:%s" .Release.Namespace $name }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "fedtrain.siteLabels" . | nindent 4 }}
automountServiceAccountToken: false
---
# The images that the agent may start. Only the owner of the data writes them; `fedtrain consent` adds
# them.
apiVersion: v1
kind: ConfigMap
metadata:
  name: fedtrain-allowed
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "fedtrain.siteLabels" . | nindent 4 }}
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
- apiGroups: [batch]
  resources: [jobs]
  verbs: [get, list, watch, create, delete]
- apiGroups: [""]
  resources: [pods, events]
  verbs: [list]
- apiGroups: [""]
  resources: [configmaps]
  resourceNames: [fedtrain-allowed]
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
---
# The agent creates consents, but only their owner answers them.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $policy }}-consents
  labels:
    {{- include "fedtrain.siteLabels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
    - apiGroups: [fedtrain.dev]
      apiVersions: [v1alpha1]
      operations: [CREATE, UPDATE]
      resources: [federatedconsents]
  matchConditions:
  - name: agent
    expression: request.userInfo.username == '{{ $account }}'
  validations:
  - expression: "!has(object.spec) || (oldObject != null && object.spec == oldObject.?spec.orValue(null))"
    message: "spec: only the owner of the data writes it; the owner can use `fedtrain consent`"
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $policy }}-consents
  labels:
    {{- include "fedtrain.siteLabels" . | nindent 4 }}
spec:
  policyName: {{ $policy }}-consents
  validationActions: [Deny]
---
# The agent starts only images of the owner's list, and only pods that the NetworkPolicy selects.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $policy }}-jobs
  labels:
    {{- include "fedtrain.siteLabels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  paramKind: {apiVersion: v1, kind: ConfigMap}
  matchConstraints:
    # Kubernetes fetches the parameter before it evaluates matchConditions, so a missing parameter
    # refuses every request that matchConstraints selects.
    namespaceSelector:
      matchLabels: {kubernetes.io/metadata.name: {{ .Release.Namespace | quote }}}
    resourceRules:
    - apiGroups: [batch]
      apiVersions: [v1]
      operations: [CREATE, UPDATE]
      resources: [jobs]
  matchConditions:
  - name: agent
    expression: request.userInfo.username == '{{ $account }}'
  variables:
  - name: pod
    expression: object.spec.template.spec
  - name: images
    expression: (variables.pod.containers + variables.pod.?initContainers.orValue([])).map(c, c.image)
  - name: allowed
    expression: "has(params.data) ? params.data.map(name, params.data[name]) : []"
  validations:
  - expression: variables.images.all(image, image in variables.allowed)
    messageExpression: >-
      'the ConfigMap fedtrain-allowed does not have the image ' +
      variables.images.filter(image, !(image in variables.allowed))[0] +
      '; the owner of the data can use `fedtrain consent`'
  - expression: object.spec.template.metadata.?labels[?'fedtrain.dev/site'].orValue('') == '{{ .Values.site.name }}'
    message: "spec.template.metadata.labels: fedtrain.dev/site is not the name of this site"
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $policy }}-jobs
  labels:
    {{- include "fedtrain.siteLabels" . | nindent 4 }}
spec:
  policyName: {{ $policy }}-jobs
  paramRef: {name: fedtrain-allowed, namespace: {{ .Release.Namespace | quote }}, parameterNotFoundAction: Deny}
  validationActions: [Deny]
{{- end }}
{{- end }}
