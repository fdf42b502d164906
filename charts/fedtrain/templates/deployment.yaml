{{- if not .Values.site.name }}
{{- include "fedtrain.refuse" . }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "fedtrain.fullname" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "fedtrain.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  strategy:
    # A new pod is ready before the old one ends. Only the one with the lease writes.
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  selector:
    matchLabels:
      {{- include "fedtrain.selector" . | nindent 6 }}
  template:
    metadata:
    {{- include "fedtrain.pod" (list . "operator") | trimPrefix "\n" | nindent 4 }}
      serviceAccountName: {{ include "fedtrain.serviceAccount" . | quote }}
      automountServiceAccountToken: true
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      containers:
      - name: operator
        {{- include "fedtrain.container" (list . "operator") | nindent 8 }}
        command: [python, -m, fedoperator]
        env:
        - name: FEDTRAIN_CONTROLLER_IMAGE
          value: {{ include "fedtrain.image" . | quote }}
        {{- include "fedtrain.trainingPodsEnv" . | nindent 8 }}
        - name: FEDTRAIN_NAMESPACE
          value: {{ include "fedtrain.watched" . | quote }}
        - name: FEDTRAIN_LEASE_NAMESPACE
          valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
        - name: FEDTRAIN_LEASE_NAME
          value: {{ include "fedtrain.fullname" . }}
        # The pod's name, so that a restarted container still holds the lease.
        - name: FEDTRAIN_IDENTITY
          valueFrom: {fieldRef: {fieldPath: metadata.name}}
        - name: FEDTRAIN_PORT
          value: {{ .Values.metrics.port | quote }}
        - name: FEDTRAIN_WORKERS
          value: {{ .Values.workers | quote }}
        {{- with .Values.jobRetention }}
        - name: FEDTRAIN_JOB_RETENTION
          value: {{ . | quote }}
        {{- end }}
        - name: FEDTRAIN_LOG_LEVEL
          value: {{ .Values.logLevel }}
        ports:
        - {name: metrics, containerPort: {{ .Values.metrics.port }}}
      topologySpreadConstraints:
      {{- with .Values.topologySpreadConstraints }}
        {{- toYaml . | nindent 6 }}
      {{- else }}
      # Count only pods of the same revision, not those that a rollout replaces.
      - maxSkew: 1
        topologyKey: kubernetes.io/hostname
        whenUnsatisfiable: ScheduleAnyway
        matchLabelKeys: [pod-template-hash]
        labelSelector:
          matchLabels:
            {{- include "fedtrain.selector" . | nindent 12 }}
      {{- end }}
{{- end }}
