# The first two policies imitate how OpenShift's restricted-v2 treats users and groups. A pod gets
# the ID in its namespace's label `uid`, and may name no other. SELinux is left out.
kind: MutatingAdmissionPolicy
metadata: {name: assigned-user}
spec:
  reinvocationPolicy: Never
  matchConstraints:
    namespaceSelector: {matchExpressions: [{key: uid, operator: Exists}]}
    resourceRules: [{apiGroups: [""], apiVersions: [v1], resources: [pods], operations: [CREATE]}]
  mutations:
  - patchType: JSONPatch
    jsonPatch:
      expression: >-
        [JSONPatch{op: "add", path: "/spec/securityContext/runAsUser",
           value: object.spec.securityContext.?runAsUser.orValue(int(namespaceObject.metadata.labels.uid))},
         JSONPatch{op: "add", path: "/spec/securityContext/fsGroup",
           value: object.spec.securityContext.?fsGroup.orValue(int(namespaceObject.metadata.labels.uid))},
         JSONPatch{op: "add", path: "/spec/securityContext/runAsGroup",
           value: object.spec.securityContext.?runAsGroup.orValue(0)}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: assigned-user}
spec:
  matchConstraints:
    namespaceSelector: {matchExpressions: [{key: uid, operator: Exists}]}
    resourceRules: [{apiGroups: [""], apiVersions: [v1], resources: [pods], operations: [CREATE]}]
  variables:
  - {name: uid, expression: int(namespaceObject.metadata.labels.uid)}
  validations:
  - expression: >-
      object.spec.securityContext.runAsUser == variables.uid &&
      object.spec.securityContext.fsGroup == variables.uid &&
      (object.spec.containers + object.spec.?initContainers.orValue([])).all(c,
        c.?securityContext.?runAsUser.orValue(variables.uid) == variables.uid)
    message: "unable to validate against any security context constraint: runAsUser or fsGroup is outside the namespace's range"
    reason: Forbidden
---
# The usual rules of a policy engine, for namespaces with the label `registry`. As in Kyverno, they
# also apply to pod templates, even those that never run.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: policy-engine}
spec:
  matchConstraints:
    namespaceSelector: {matchExpressions: [{key: registry, operator: Exists}]}
    resourceRules:
    - apiGroups: ["", apps, batch]
      apiVersions: [v1]
      resources: [pods, deployments, jobs]
      operations: [CREATE, UPDATE]
  variables:
  - name: pod
    expression: "object.kind == 'Pod' ? dyn(object) : dyn(object).spec.template"
  - name: containers
    expression: variables.pod.spec.containers + variables.pod.spec.?initContainers.orValue([])
  validations:
  - expression: variables.containers.all(c, c.image.startsWith(namespaceObject.metadata.labels.registry + '/'))
    message: images must come from the namespace's registry
  - expression: >-
      variables.containers.all(c, ['cpu', 'memory'].all(name,
        name in c.?resources.?requests.orValue({}) && name in c.?resources.?limits.orValue({})))
    message: containers need requests and limits for CPU and memory
  - expression: "'cost-center' in variables.pod.?metadata.?labels.orValue({})"
    message: pods need the label cost-center
  - expression: variables.containers.all(c, c.?securityContext.?readOnlyRootFilesystem.orValue(false))
    message: the root filesystem must be read-only
