# Builds and starts the images if their sources change, and pushes them when release.yaml calls it for a tag.
name: images
on:
  workflow_call:
  pull_request:
    paths: [Dockerfile, requirements/**, constraints.txt, operator/**, trainer/**, release/*image*]
permissions: {contents: read, packages: write}
env:
  REGISTRY: ghcr.io/${{ github.repository }}
  SOURCE: ${{ github.server_url }}/${{ github.repository }}
jobs:
  images:
    strategy:
      matrix:
        include:
        - {architecture: amd64, machine: ubuntu-26.04}
        - {architecture: arm64, machine: ubuntu-26.04-arm}
    runs-on: ${{ matrix.machine }}
    env: {ARCHITECTURE: "${{ matrix.architecture }}"}
    timeout-minutes: 60
    steps:
    - uses: actions/checkout@11d5960a326750d5838078e36cf38b85af677262 # v4.4.0
    - run: .ci/free-disk
    - run: make images SUFFIX="$ARCHITECTURE"
    - run: make check-images SUFFIX="$ARCHITECTURE"
    - uses: docker/login-action@5e57cd118135c172c3672efd75eb46360885c0ef # v3.6.0
      if: github.ref_type == 'tag'
      with:
        registry: ghcr.io
        username: ${{ github.actor }}
        password: ${{ github.token }}
    - run: make push SUFFIX="$ARCHITECTURE"
      if: github.ref_type == 'tag'
  index: # one name for both architectures
    if: github.ref_type == 'tag'
    needs: images
    runs-on: ubuntu-26.04
    timeout-minutes: 10
    steps:
    - uses: actions/checkout@11d5960a326750d5838078e36cf38b85af677262 # v4.4.0
    - uses: docker/login-action@5e57cd118135c172c3672efd75eb46360885c0ef # v3.6.0
      with:
        registry: ghcr.io
        username: ${{ github.actor }}
        password: ${{ github.token }}
    - run: make push-index
