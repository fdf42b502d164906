# A pod that mounts the claims, so that `kubectl cp` can reach them. Any image with tar will do.
apiVersion: v1
kind: Pod
metadata: {name: shell}
spec:
  terminationGracePeriodSeconds: 0
  securityContext:
    runAsNonRoot: true
    runAsUser: 65532
    fsGroup: 65532                  # the group of fedtrain's pods
    seccompProfile: {type: RuntimeDefault}
  containers:
  - name: shell
    image: fedtrain/controller:0.13.0
    imagePullPolicy: Never  # kind loads the image; remove this line to use a registry
    command: [sleep, infinity]
    securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
    volumeMounts:
    - {name: north, mountPath: /claims/north}
    - {name: south, mountPath: /claims/south}
    - {name: west, mountPath: /claims/west}
    - {name: models, mountPath: /claims/models}
  volumes:
  - {name: north, persistentVolumeClaim: {claimName: north}}
  - {name: south, persistentVolumeClaim: {claimName: south}}
  - {name: west, persistentVolumeClaim: {claimName: west}}
  - {name: models, persistentVolumeClaim: {claimName: models}}
