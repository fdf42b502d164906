{{- if not .Values.site.name }}
# `helm test` passes if all replicas are ready and alive, and one of them leads.
#
# The test's pod finds the replicas by this Service, and asks those that are not ready for the reason.
# The Service of the metrics may be disabled, and only has pods that are ready. The name differs from
# that of the test's pod, because a pod resolves its own name to itself. The Service is no hook,
# because older versions of Helm want a log from each hook of a test.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "fedtrain.fullname" . }}-replicas
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "fedtrain.instance" . | nindent 4 }}
    app.kubernetes.io/component: test
    {{- include "fedtrain.about" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "fedtrain.selector" . | nindent 4 }}
  ports:
  - {name: metrics, port: {{ .Values.metrics.port }}, targetPort: metrics}
---
apiVersion: v1
kind: Pod
metadata:
  name: {{ include "fedtrain.fullname" . }}-test
  namespace: {{ .Release.Namespace | quote }}
{{- include "fedtrain.pod" (list . "test") }}
  restartPolicy: Never
  # The test also fails if the image cannot be pulled.
  activeDeadlineSeconds: 120
  automountServiceAccountToken: false
  containers:
  - name: works
    {{- include "fedtrain.container" (list . "test") | nindent 4 }}
    command: [python, -m, fedoperator.cli.installed]
    args: [{{ include "fedtrain.fullname" . }}-replicas, {{ .Values.metrics.port | quote }}]
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "fedtrain.fullname" . }}-test
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "fedtrain.instance" . | nindent 4 }}
    app.kubernetes.io/component: test
    {{- include "fedtrain.about" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "fedtrain.instance" . | nindent 6 }}
      app.kubernetes.io/component: test
  policyTypes: [Egress]
  egress:
  {{- include "fedtrain.dnsEgress" . | nindent 2 }}
  - to:
    - podSelector:
        matchLabels:
          {{- include "fedtrain.selector" . | nindent 10 }}
    ports:
    - {protocol: TCP, port: {{ .Values.metrics.port }}}
    - {protocol: TCP, port: 15008}  # the tunnel of ambient Istio
{{- end }}
{{- end }}
