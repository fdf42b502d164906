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
    - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
    - run: .ci/free-disk
    - run: make images SUFFIX="$ARCHITECTURE"
    - run: make check-images SUFFIX="$ARCHITECTURE"
    - uses: docker/login-action@8aa5831fb8d48d8f76594c7ddde61ae58019f550 # v4.8.0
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
    - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
    - uses: docker/login-action@8aa5831fb8d48d8f76594c7ddde61ae58019f550 # v4.8.0
      with:
        registry: ghcr.io
        username: ${{ github.actor }}
        password: ${{ github.token }}
    - run: make push-index
