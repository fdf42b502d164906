# DiLoCo (Douillard et al. 2023): four workers take 50 steps of AdamW between exchanges, and the
# server applies the mean of their updates with Nesterov momentum.
#
#   python train.py --every 600 --steps 600 --batch 16 --schedule constant_with_warmup --save start
#                                               the common start, once
#   fedtrain run federation.yaml --out out      on this machine: processes instead of pods
#   kubectl apply -f federation.yaml            on a cluster whose image holds train.py and start/
apiVersion: fedtrain.dev/v1alpha1
kind: FederatedTraining
metadata:
  name: diloco
spec:
  rounds: 6
  strategy: {name: DiLoCo}
  weight: {by: Uniform}
  optimizerState: Keep                # AdamW continues from the worker's last accepted round
  pods: Resident                      # on a cluster, Keep needs this or scratch claims
  quorum: {minimum: 3}                # training continues if one worker fails
  evaluation: {by: worker-0}
  trainer:
    image: fedtrain-diloco
    # --steps, the max_steps of the schedule, is rounds times --every.
    command: [python, train.py, --model, start, --every, "50", --steps, "300"]
    resources:
      requests: {cpu: 500m, memory: 1Gi}
  participants:
  - name: worker-0
    trainer: {args: [--part, "0", --parts, "4"]}
  - name: worker-1
    trainer: {args: [--part, "1", --parts, "4"]}
  - name: worker-2
    trainer: {args: [--part, "2", --parts, "4"]}
  - name: worker-3
    trainer: {args: [--part, "3", --parts, "4"]}
  exchange: {size: 1Gi}
