# The README's commands for kind, exactly as printed. The runner has Docker, kind, Helm and kubectl.
name: kind
on:
  push: {branches: [main]}
  pull_request:
permissions: {contents: read}
jobs:
  hello:
    runs-on: ubuntu-26.04
    timeout-minutes: 30
    steps:
    - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
    - run: kind create cluster
    - run: make image-controller
    - run: kind load docker-image fedtrain/controller:0.13.0
    - run: helm install fedtrain charts/fedtrain -n fedtrain --create-namespace --wait
    - run: kubectl apply -n fedtrain -f examples/hello.yaml
    - run: kubectl wait -n fedtrain fedt/hello --for=condition=Complete --timeout=5m
    - run: kubectl get -n fedtrain fedt
    - if: failure()
      run: kubectl describe -n fedtrain pods,pvc,fedt
