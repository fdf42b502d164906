# A Job as the agent of 0.1.0 makes it for the consent of hospital.py.
apiVersion: batch/v1
kind: Job
metadata:
  name: digits-train-3-hospital-a-1
  namespace: NAMESPACE
  labels: {app.kubernetes.io/managed-by: fedtrain, fedtrain.dev/training: digits, fedtrain.dev/role: train,
    fedtrain.dev/round: '3', fedtrain.dev/attempt: '1', fedtrain.dev/participant: hospital-a, fedtrain.dev/site: hospital-a}
  annotations: {fedtrain.dev/made-of: 0198b783ec8b5e07, fedtrain.dev/work: 4f0c1d2e-0000.digits-train-3-hospital-a-1}
  ownerReferences:
  - {apiVersion: fedtrain.dev/v1alpha1, kind: FederatedConsent, name: digits.hospital-a, uid: UID, controller: true}
spec:
  completionMode: Indexed
  completions: 2
  parallelism: 2
  backoffLimit: 0
  podReplacementPolicy: Failed
  activeDeadlineSeconds: 604800
  podFailurePolicy:
    rules:
    - action: FailJob
      onPodConditions:
      - {type: DisruptionTarget, status: 'True'}
    - action: FailJob
      onExitCodes:
        containerName: train
        operator: In
        values: [64, 65]
    - action: FailJob
      onExitCodes:
        containerName: train
        operator: In
        values: [74]
  template:
    metadata:
      labels: {app.kubernetes.io/managed-by: fedtrain, fedtrain.dev/training: digits, fedtrain.dev/role: train,
        fedtrain.dev/round: '3', fedtrain.dev/attempt: '1', fedtrain.dev/participant: hospital-a, fedtrain.dev/site: hospital-a}
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      enableServiceLinks: false
      subdomain: fedtrain-site-pods
      securityContext:
        runAsNonRoot: true
        seccompProfile: {type: RuntimeDefault}
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
      containers:
      - name: train
        env:
        - {name: HOME, value: /tmp}
        - {name: FEDTRAIN_TASK, value: '{"adapters":null,"attempt":1,"base":null,"codec":null,"deadline":null,"exclude":["head.*","norm"],"include":[],"kind":"ParticipantTask","model":{"digest":"sha256:0000000000000000000000000000000000000000000000000000000000000000","path":"global/2/1"},"optimizer_state":"Reset","output":"updates/hospital-a/3/1","parameters":{"batch":64,"lr":0.1},"participant":"hospital-a","proximal":0.0,"pull":null,"role":"train","round":3,"seed":0,"strategy":"FedAvg","training":"digits","uid":"4f0c1d2e-0000","unit":"Samples"}'}
        - {name: FEDTRAIN_ROOT, value: /fedtrain}
        - {name: FEDTRAIN_DIGESTS, value: blake3}
        - {name: PET_NNODES, value: '2'}
        - {name: PET_NPROC_PER_NODE, value: '4'}
        - {name: FEDTRAIN_SCRATCH, value: /scratch}
        - {name: FEDTRAIN_BASE, value: /fedtrain/base}
        - {name: FEDTRAIN_IDENTITY, value: /fedtrain/identity}
        - {name: PET_MASTER_ADDR, value: digits-train-3-hospital-a-1-0.fedtrain-site-pods.NAMESPACE.svc}
        - {name: PET_MASTER_PORT, value: '29500'}
        - name: PET_NODE_RANK
          valueFrom:
            fieldRef: {fieldPath: 'metadata.annotations[''batch.kubernetes.io/job-completion-index'']'}
        - {name: SPLIT, value: all}
        volumeMounts:
        - {name: tmp, mountPath: /tmp}
        - {name: exchange, mountPath: /fedtrain/global, subPath: exchange/digits-4f0c1d2e/global, readOnly: true}
        - {name: exchange, mountPath: /fedtrain/updates/hospital-a, subPath: exchange/digits-4f0c1d2e/updates/hospital-a}
        - {name: data, mountPath: /data, readOnly: true}
        - {name: base, mountPath: /fedtrain/base, readOnly: true}
        - {name: identity, mountPath: /fedtrain/identity, readOnly: true}
        - {name: scratch, mountPath: /scratch}
        - {name: shm, mountPath: /dev/shm}
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop: [ALL]
        terminationMessagePolicy: File
        image: registry.example.com/digits@sha256:4444444444444444444444444444444444444444444444444444444444444444
        command: [python, -m, fedtrain.launch, --, torchrun, train.py]
        args: [--part, '0']
        resources:
          requests: {cpu: 8}
          limits: {nvidia.com/gpu: 4, memory: 64Gi}
      volumes:
      - name: exchange
        persistentVolumeClaim: {claimName: fedtrain-site}
      - name: tmp
        emptyDir: {}
      - name: data
        persistentVolumeClaim: {claimName: ct-scans, readOnly: true}
      - name: base
        persistentVolumeClaim: {claimName: llama, readOnly: true}
      - name: identity
        secret: {secretName: identity}
      - name: scratch
        persistentVolumeClaim: {claimName: scratch}
      - name: shm
        emptyDir: {medium: Memory, sizeLimit: 1Gi}
      imagePullSecrets:
      - {name: registry}
      nodeSelector: {gpu: 'yes'}
      tolerations:
      - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 300}
      - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 300}
      - {operator: Exists}
      runtimeClassName: gvisor
      priorityClassName: low
