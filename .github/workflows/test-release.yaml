# The gate of a release, `make test-release`, as one job for each part. release.yaml requires all of them.
name: test-release
on:
  workflow_dispatch:
  workflow_call:
permissions: {contents: read}
jobs:
  test: # these parts start no pods, and need Debian's packages
    strategy:
      fail-fast: false
      matrix: {part: [tests, gpu]}
    runs-on: ubuntu-26.04
    timeout-minutes: 180
    container:
      image: python:3.15-trixie
      options: --privileged --init --tmpfs /dev/shm:exec # --init reaps orphans
      volumes: [/var/lib/containers] # buildah's overlays cannot be on Docker's
    env: # the checkout belongs to another user than the container's, so git would refuse it
      GIT_CONFIG_COUNT: "1"
      GIT_CONFIG_KEY_0: safe.directory
      GIT_CONFIG_VALUE_0: "*"
    steps:
    - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
      with: {fetch-depth: 0} # tests run released versions
    - uses: actions/setup-go@d8cbb8045d7f43706b9177cceb36c1f91a6644d5 # v7.1.0
      with: {go-version: "1.27", cache: false}
    - uses: actions/cache@55cc8345863c7cc4c66a329aec7e433d2d1c52a9 # v6.1.0
      with:
        path: ~/.cache/fedtrain
        key: test-${{ hashFiles('constraints.txt', 'pyproject.toml', 'devcluster/go/*/go.sum') }}
    # Traefik and the images' Python come from conda-forge. The tools come first, because with
    # micromamba they would download an older Kubernetes, into the cache that all jobs share.
    - run: make tools
    - uses: mamba-org/setup-micromamba@f457c30a868e4760d3a6fcea5f25dc655b8edf39 # v3.2.1
      with: {init-shell: none}
    - run: make test-release PART="$PART"
      env: {PART: "${{ matrix.part }}"}
  cluster:
    runs-on: ubuntu-26.04
    timeout-minutes: 180
    steps:
    - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
      with: {fetch-depth: 0} # tests run released versions
    - run: .ci/free-disk
    - uses: actions/setup-python@6d4fd22b20465ccc0f7354476588e8df7c9ca0e0 # v7.1.0
      with: {python-version: "3.15"}
    - uses: actions/setup-go@d8cbb8045d7f43706b9177cceb36c1f91a6644d5 # v7.1.0
      with: {go-version: "1.27", cache: false}
    - uses: actions/cache@55cc8345863c7cc4c66a329aec7e433d2d1c52a9 # v6.1.0
      with:
        path: ~/.cache/fedtrain
        key: cluster-${{ hashFiles('constraints.txt', 'pyproject.toml', 'devcluster/go/*/go.sum') }}
    - run: .ci/as-root make tools
    - uses: mamba-org/setup-micromamba@f457c30a868e4760d3a6fcea5f25dc655b8edf39 # v3.2.1
      with: {init-shell: none}
    - run: .ci/as-root make test-release PART=cluster
