{{- if and .Values.site.name .Values.rbac.create }}
{{- $name := printf "%s-agent" (include "fedtrain.fullname" .) }}
{{- $policy := printf "%s-%s" .Release.Namespace $name }}
{{- $account := printf "system:serviceaccount:%s:%s" .Release.Namespace $name }}
{{- $allowed := default dict (default dict .Values.trainingPods).allowed }}
{{- $networks := list "k8s.v1.cni.cncf.io/networks" "networking.gke.io/default-interface" "networking.gke.io/interfaces" }}
{{- $probe := "fedtrain-network-check" }}
# These policies limit an agent that somebody has taken over. They outlive a deleted namespace, so
# each one selects that namespace and nothing else.
#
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
    namespaceSelector:
      matchLabels: {kubernetes.io/metadata.name: {{ .Release.Namespace | quote }}}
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
  - expression: "!has(object.metadata.finalizers)"
    message: "metadata.finalizers: the agent must not delay the deletion of a consent"
---
# The agent's pods have only the fields that fedtrain gives them. Fields that are not listed here,
# including those of future Kubernetes versions, are refused.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $policy }}-pods
  labels:
    {{- include "fedtrain.siteLabels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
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
  - name: template
    expression: dyn(object.spec.template)
  - name: pod
    expression: variables.template.spec
  - name: container
    expression: variables.pod.containers[0]
  {{- include "fedtrain.sitePodVariables" . | nindent 2 }}
  - name: allowedLabels
    expression: {{ include "fedtrain.cel" (default list $allowed.labels) }}
  - name: allowedAnnotations
    expression: {{ include "fedtrain.cel" (default list $allowed.annotations) }}
  - name: allowedAccounts
    expression: {{ include "fedtrain.cel" (default list $allowed.serviceAccounts) }}
  - name: allowedGroups
    expression: {{ include "fedtrain.cel" (default list (.Values.trainingPods).supplementalGroups) }}
  - name: agentImage
    expression: {{ include "fedtrain.cel" (include "fedtrain.image" .) }}
  - name: agentPullSecrets
    expression: {{ include "fedtrain.cel" (default list .Values.imagePullSecrets) }}
  - name: isProbe
    expression: object.metadata.name == '{{ $probe }}'
  # The paths of the fields that are not allowed. Labels are limited because another NetworkPolicy
  # could select them, and NetworkPolicies add up.
  - name: refused
    expression: >-
      variables.template.metadata.filter(f, !(f in [
        'labels', 'annotations', 'creationTimestamp'
      ])).map(f, 'metadata.' + f) +
      variables.addedLabels.filter(f,
        !variables.allowedLabels.exists(one, one == f || one == f + '=' + variables.labels[f])
      ).map(f, 'metadata.labels.' + f) +
      variables.addedAnnotations.filter(f, f in {{ toJson $networks }} ? {{ not .Values.site.fastNetworks }} :
        !variables.allowedAnnotations.exists(one, one == f || one == f + '=' + variables.annotations[f])
      ).map(f, 'metadata.annotations.' + f) +
      variables.pod.filter(f, !(f in [
        'containers', 'volumes', 'securityContext', 'automountServiceAccountToken', 'imagePullSecrets',
        'runtimeClassName', 'priorityClassName', 'nodeSelector', 'tolerations', 'schedulerName',
        'restartPolicy', 'terminationGracePeriodSeconds', 'enableServiceLinks', 'subdomain', 'dnsPolicy',
        'affinity', 'serviceAccountName', 'serviceAccount'
        {{- if .Values.site.fastNetworks }}, 'resourceClaims'{{ end }}
      ])).map(f, 'spec.' + f) +
      variables.pod.?securityContext.orValue({}).filter(f, !(f in [
        'runAsNonRoot', 'seccompProfile', 'runAsUser', 'runAsGroup', 'fsGroup', 'fsGroupChangePolicy',
        'supplementalGroups'
      ])).map(f, 'spec.securityContext.' + f) +
      variables.container.filter(f, !(f in [
        'name', 'image', 'imagePullPolicy', 'command', 'args', 'env', 'resources', 'volumeMounts',
        'securityContext', 'terminationMessagePath', 'terminationMessagePolicy'
      ])).map(f, 'spec.containers[0].' + f) +
      variables.container.?securityContext.orValue({}).filter(f, !(f in [
        'allowPrivilegeEscalation', 'capabilities', 'readOnlyRootFilesystem'
      ])).map(f, 'spec.containers[0].securityContext.' + f)
  validations:
  - expression: size(variables.refused) == 0
    messageExpression: "'spec.template.' + variables.refused[0] + ': the agent must not set this field'"
  - expression: "!has(variables.pod.serviceAccountName) || variables.pod.serviceAccountName in variables.allowedAccounts"
    message: "spec.template.spec.serviceAccountName: the chart's trainingPods.allowed.serviceAccounts does not list it"
  - expression: variables.pod.?securityContext.?supplementalGroups.orValue([]).all(id, id in variables.allowedGroups)
    message: "spec.template.spec.securityContext.supplementalGroups: the chart's trainingPods.supplementalGroups does not list this group"
  # Pods stay with their ReadWriteOnce claims, and avoid nodes on which tasks have failed.
  # An anti-affinity could keep other pods off a node.
  - expression: >-
      variables.pod.?affinity.orValue({}).all(f, f in ['podAffinity', 'nodeAffinity']) &&
      variables.pod.?affinity.?podAffinity.orValue({}).all(f,
        f == 'preferredDuringSchedulingIgnoredDuringExecution' &&
        variables.pod.affinity.podAffinity[f].all(term,
          term.podAffinityTerm.all(g, g in ['topologyKey', 'labelSelector']))) &&
      variables.pod.?affinity.?nodeAffinity.orValue({}).all(f,
        f == 'preferredDuringSchedulingIgnoredDuringExecution' ?
        variables.pod.affinity.nodeAffinity[f].all(term, term.preference.all(g, g == 'matchFields')) :
        f == 'requiredDuringSchedulingIgnoredDuringExecution' &&
        variables.pod.affinity.nodeAffinity[f].nodeSelectorTerms.all(term, term.all(g, g == 'matchFields')))
    message: "spec.template.spec.affinity: may only prefer pods of this namespace, and choose nodes by name"
  # The network check runs before there is a consent, so it gets nothing that a consent could give.
  - expression: >-
      !variables.isProbe || (
        variables.container.image == variables.agentImage &&
        variables.container.?command.orValue([]) == ['python', '-P', '-m', 'fedoperator.sites.agent.network.probe'] &&
        !has(variables.container.env) &&
        !variables.container.?securityContext.?capabilities.?add.hasValue() &&
        size(variables.addedLabels) == 0 && size(variables.addedAnnotations) == 0 &&
        !('fedtrain.dev/resident' in variables.labels) &&
        !variables.pod.exists(f, f in [
          'volumes', 'serviceAccountName', 'runtimeClassName', 'priorityClassName', 'resourceClaims', 'subdomain'
        ]) &&
        variables.pod.?imagePullSecrets.orValue([]).all(s,
          (variables.defaultPullSecrets + variables.agentPullSecrets).exists(one, one.name == s.name)) &&
        object.spec.parallelism == 1)
    message: "spec.template: the network check may only run its own command in the agent's image, with the chart's defaults"
  # The policy with the allowlist selects Jobs by this label, and the NetworkPolicy selects pods by it.
  - expression: variables.isProbe || object.metadata.?labels[?'fedtrain.dev/site'].orValue('') == '{{ .Values.site.name }}'
    message: "metadata.labels: fedtrain.dev/site is not the name of this site"
  - expression: variables.template.metadata.?labels[?'fedtrain.dev/site'].orValue('') == '{{ .Values.site.name }}'
    message: "spec.template.metadata.labels: fedtrain.dev/site is not the name of this site"
  - expression: >-
      variables.isProbe ||
      size(object.metadata.?ownerReferences.orValue([])) == 1 &&
      object.metadata.ownerReferences[0].apiVersion == 'fedtrain.dev/v1alpha1' &&
      object.metadata.ownerReferences[0].kind == 'FederatedConsent'
    message: "metadata.ownerReferences: the Job must belong to one FederatedConsent, and end with it"
  - expression: "!has(object.metadata.finalizers)"
    message: "metadata.finalizers: the agent must not delay the deletion of a Job"
  # A process that ignores SIGTERM outlives its consent by this long. The limit is that of the field
  # in a FederatedTraining.
  - expression: variables.pod.?terminationGracePeriodSeconds.orValue(30) <= 86400
    message: "spec.template.spec.terminationGracePeriodSeconds: must be at most 86400"
  - expression: "!object.spec.?manualSelector.orValue(false)"
    message: "spec.manualSelector: the Job must not adopt other pods"
  - expression: size(variables.pod.containers) == 1
    message: "spec.template.spec.containers: the pod must have one container"
  - expression: "!variables.pod.?automountServiceAccountToken.orValue(true)"
    message: "spec.template.spec.automountServiceAccountToken: must be false"
  - expression: variables.pod.dnsPolicy == 'ClusterFirst'
    message: "spec.template.spec.dnsPolicy: must be ClusterFirst"
  - expression: >-
      variables.pod.?securityContext.?runAsNonRoot.orValue(false) &&
      variables.pod.securityContext.?runAsUser.orValue(1) != 0 &&
      variables.pod.securityContext.?seccompProfile.?type.orValue('') == 'RuntimeDefault'
    message: "spec.template.spec.securityContext: needs runAsNonRoot, a user other than 0, and the seccomp profile RuntimeDefault"
  - expression: >-
      !variables.container.?securityContext.?allowPrivilegeEscalation.orValue(true) &&
      variables.container.securityContext.?capabilities.?drop.orValue([]) == ['ALL'] &&
      {{- if .Values.site.fastNetworks }}
      variables.container.securityContext.capabilities.?add.orValue([]).all(c, c == 'IPC_LOCK')
      {{- else }}
      !has(variables.container.securityContext.capabilities.add)
      {{- end }}
    message: "spec.template.spec.containers[0].securityContext: must forbid privilege escalation and drop all capabilities"
  - expression: >-
      variables.pod.?volumes.orValue([]).all(volume,
        volume.all(f, f in ['name', 'emptyDir', 'persistentVolumeClaim', 'secret']))
    message: "spec.template.spec.volumes: only emptyDir, persistentVolumeClaim and secret are allowed"
  - expression: >-
      variables.container.?volumeMounts.orValue([]).all(mount,
        mount.all(f, f in ['name', 'mountPath', 'subPath', 'readOnly']))
    message: "spec.template.spec.containers[0].volumeMounts: only name, mountPath, subPath and readOnly are allowed"
  - expression: >-
      variables.container.?env.orValue([]).all(variable,
        variable.?valueFrom.orValue({}).all(f, f == 'fieldRef'))
    message: "spec.template.spec.containers[0].env: valueFrom may only be a fieldRef"
---
# A Job of the agent uses only what the owner's allowlist has for the Job's consent.
#
# Kubernetes fetches the parameter before it evaluates matchConditions, so a missing allowlist or
# CRD refuses every request that matchConstraints selects, whoever sends it. They therefore select
# only new Jobs with the site's label, which spares the owner's Jobs and the garbage collector.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $policy }}-jobs
  labels:
    {{- include "fedtrain.siteLabels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  # Not a ConfigMap: the API server stops updating its cache of a built-in kind once the last policy
  # that uses it is removed (kubernetes/kubernetes#130887).
  paramKind: {apiVersion: fedtrain.dev/v1alpha1, kind: FederatedAllowlist}
  matchConstraints:
    namespaceSelector:
      matchLabels: {kubernetes.io/metadata.name: {{ .Release.Namespace | quote }}}
    objectSelector:
      matchLabels: {fedtrain.dev/site: {{ .Values.site.name | quote }}}
    resourceRules:
    - apiGroups: [batch]
      apiVersions: [v1]
      operations: [CREATE]
      resources: [jobs]
  matchConditions:
  - name: agent
    expression: request.userInfo.username == '{{ $account }}'
  variables:
  - name: pod
    expression: object.spec.template.spec
  - name: volumes
    expression: variables.pod.?volumes.orValue([])
  {{- include "fedtrain.sitePodVariables" . | nindent 2 }}
  - name: recipesImage
    expression: {{ include "fedtrain.cel" (default "" (.Values.trainingPods).recipesImage) }}
  - name: releasePullSecrets
    expression: {{ include "fedtrain.cel" (default list .Values.imagePullSecrets) }}
  - name: runsRecipesImage
    expression: variables.pod.containers.all(c, c.image == variables.recipesImage)
  # The entry of the Job's consent, as a list of one or none. When a consent is deleted, the garbage
  # collector removes it from the owners of the allowlist, which voids its entry.
  - name: entries
    expression: >-
      params.spec.consents.filter(entry,
        object.metadata.?ownerReferences.orValue([]).exists(owner,
          owner.name == entry.name && owner.uid == entry.?uid.orValue(owner.uid)) &&
        (!has(entry.uid) ||
          dyn(params.metadata).?ownerReferences.orValue([]).exists(owner, owner.uid == entry.uid)))
  validations:
  - expression: size(variables.entries) == 1
    message: "metadata.ownerReferences: the allowlist has no entry for the Job's consent; the owner of the data can run `fedtrain allowlist`"
  # The right digest is not enough, because a node would contact whichever registry the agent names.
  - expression: >-
      variables.entries.all(entry, variables.pod.containers.all(c, c.image == entry.image ||
        (variables.runsRecipesImage && c.image.contains('@') &&
          entry.image.endsWith(c.image.substring(c.image.lastIndexOf('@'))))))
    message: "spec.template.spec.containers[0].image: the allowlist has another image for the Job's consent"
  - expression: >-
      variables.entries.all(entry,
        variables.volumes.filter(v, has(v.persistentVolumeClaim)).map(v, v.persistentVolumeClaim).all(claim,
          claim.claimName == 'fedtrain-site' || claim.claimName in entry.writableClaims ||
          (claim.claimName in entry.readOnlyClaims && claim.?readOnly.orValue(false))))
    message: "spec.template.spec.volumes: the allowlist does not have this claim for the Job's consent, or only for reading"
  - expression: >-
      variables.entries.all(entry,
        variables.volumes.all(v, !has(v.secret) || v.secret.secretName in entry.secrets))
    message: "spec.template.spec.volumes: the allowlist does not have this Secret for the Job's consent"
  - expression: >-
      variables.entries.all(entry,
        variables.pod.?imagePullSecrets.orValue([]).all(s,
          s.name in entry.imagePullSecrets || variables.defaultPullSecrets.exists(one, one.name == s.name) ||
          (variables.runsRecipesImage && variables.releasePullSecrets.exists(one, one.name == s.name))))
    message: "spec.template.spec.imagePullSecrets: the allowlist does not have this Secret for the Job's consent"
  - expression: >-
      variables.entries.all(entry,
        variables.pod.?runtimeClassName.orValue('') == entry.?runtimeClassName.orValue(''))
    message: "spec.template.spec.runtimeClassName: must be the one that the allowlist has for the Job's consent"
  # The policy above refuses the next five, unless trainingPods.allowed or site.fastNetworks allows them.
  - expression: >-
      variables.entries.all(entry,
        variables.pod.?serviceAccountName.orValue('') == entry.?serviceAccountName.orValue(''))
    message: "spec.template.spec.serviceAccountName: must be the one that the allowlist has for the Job's consent"
  - expression: >-
      variables.entries.all(entry,
        variables.addedLabels.all(key,
          key in entry.?podLabels.orValue({}) && entry.podLabels[key] == variables.labels[key]))
    message: "spec.template.metadata.labels: the allowlist does not have this label for the Job's consent"
  - expression: >-
      variables.entries.all(entry,
        variables.addedAnnotations.all(key,
          key in entry.?podAnnotations.orValue({}) &&
          entry.podAnnotations[key] == variables.annotations[key]))
    message: "spec.template.metadata.annotations: the allowlist does not have this annotation for the Job's consent"
  - expression: >-
      variables.entries.all(entry,
        variables.pod.?resourceClaims.orValue([]).all(claim,
          claim.?resourceClaimTemplateName.orValue('') in entry.?resourceClaimTemplates.orValue([])))
    message: "spec.template.spec.resourceClaims: the allowlist does not have this template for the Job's consent"
  - expression: >-
      variables.entries.all(entry, entry.?ipcLock.orValue(false) ||
        variables.pod.containers.all(c, !c.?securityContext.?capabilities.?add.hasValue()))
    message: "spec.template.spec.containers[0].securityContext: the allowlist has no capability for the Job's consent"
  # A consent is named TRAINING.PARTICIPANT. No Job may mount the site's `privacy-ledgers`: each
  # gets a copy in `ledger-copies`. Agents before 0.3.0 keep their ledgers in `scratch` and `ledgers`.
  # `base` holds the base models that all trainings share, so no Job may write there.
  - expression: >-
      variables.entries.all(entry,
        'fedtrain-site' in entry.readOnlyClaims + entry.writableClaims ||
        variables.volumes.filter(v, v.?persistentVolumeClaim.?claimName.orValue('') == 'fedtrain-site').all(v,
          variables.pod.containers.all(c, c.?volumeMounts.orValue([]).all(mount,
            mount.name != v.name ||
            (mount.?readOnly.orValue(false) && mount.?subPath.orValue('').matches('^base/[0-9a-f]{64}$')) ||
            mount.?subPath.orValue('').matches(
              '^(scratch|(ledgers|ledger-copies/[0-9a-f][-.0-9a-z]*)/[a-z0-9][-a-z0-9]*|exchange/' + entry.name.split('.')[0] +
              '-[0-9a-f]{8}/(global|global/0|updates/' + entry.name.split('.')[1] + '))$')))))
    message: "spec.template.spec.containers[0].volumeMounts: of the claim fedtrain-site, a Job may mount only its training's models, its own updates, a copy of a ledger and a read-only base model"
---
# The agent deletes only the site's Jobs, and their pods with them: orphaned pods would outlive the
# consent. It removes a pod itself only if Kubernetes has given up on the pod's node.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $policy }}-deletions
  labels:
    {{- include "fedtrain.siteLabels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    namespaceSelector:
      matchLabels: {kubernetes.io/metadata.name: {{ .Release.Namespace | quote }}}
    resourceRules:
    - apiGroups: [batch]
      apiVersions: [v1]
      operations: [DELETE]
      resources: [jobs]
    - apiGroups: [""]
      apiVersions: [v1]
      operations: [DELETE]
      resources: [pods]
  matchConditions:
  - name: agent
    expression: request.userInfo.username == '{{ $account }}'
  validations:
  - expression: >-
      oldObject.metadata.name == '{{ $probe }}' ||
      oldObject.metadata.?labels[?'fedtrain.dev/site'].orValue('') == '{{ .Values.site.name }}'
    message: "metadata.labels: fedtrain.dev/site is not the name of this site"
  - expression: request.options.?propagationPolicy.orValue('Orphan') != 'Orphan'
    message: "propagationPolicy: must be Background or Foreground"
  - expression: >-
      request.resource.resource != 'pods' ||
      (oldObject.metadata.?labels[?'fedtrain.dev/training'].hasValue() &&
        oldObject.status.?conditions.orValue([]).exists(c, c.?reason.orValue('') == 'DeletionByTaintManager'))
    message: "status.conditions: only a training's pod whose node is lost may be deleted"
{{- range list "consents" "pods" "deletions" }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $policy }}-{{ . }}
  labels:
    {{- include "fedtrain.siteLabels" $ | nindent 4 }}
spec:
  policyName: {{ $policy }}-{{ . }}
  validationActions: [Deny]
{{- end }}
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
