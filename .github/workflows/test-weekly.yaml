# The gate of a release, and the tests outside it, `make test-weekly`, as one job for each part.
name: test-weekly
on:
  schedule: [{cron: "17 1 * * 0"}] # new versions of dependencies appear without any commit
  workflow_dispatch:
permissions: {contents: read}
jobs:
  gate:
    uses: ./.github/workflows/test-release.yaml
  test: # these parts start no pods, and need Debian's packages, such as User-Mode Linux
    strategy:
      fail-fast: false
      matrix: {part: [lowest, newest, older, newer, shares, strategies, tools, long]}
    runs-on: ubuntu-26.04
    timeout-minutes: 180
    container:
      image: python:3.15-trixie
      # --init reaps orphans, and User-Mode Linux executes from its memory in /dev/shm.
      options: --privileged --init --tmpfs /dev/shm:exec
      volumes: [/var/lib/containers] # buildah's overlays cannot be on Docker's
    env: # the checkout belongs to another user than the container's, so git would refuse it
      GIT_CONFIG_COUNT: "1"
      GIT_CONFIG_KEY_0: safe.directory
      GIT_CONFIG_VALUE_0: "*"
    steps:
    - uses: actions/checkout@11d5960a326750d5838078e36cf38b85af677262 # v4.4.0
      with: {fetch-depth: 0} # tests run released versions
    - uses: actions/setup-go@40f1582b2485089dde7abd97c1529aa768e1baff # v5.6.0
      with: {go-version: "1.27", cache: false}
    - uses: actions/cache@0057852bfaa89a56745cba8c7296529d2fc39830 # v4.3.0
      with:
        path: ~/.cache/fedtrain
        key: test-${{ hashFiles('constraints.txt', 'pyproject.toml', 'devcluster/go/*/go.sum') }}
    # Traefik and the images' Python come from conda-forge. The tools come first, because with
    # micromamba they would download an older Kubernetes, into the cache that all jobs share.
    - run: make tools
    - uses: mamba-org/setup-micromamba@add3a49764cedee8ee24e82dfde87f5bc2914462 # v2.0.7
      with: {init-shell: none}
    - run: make test-weekly PART="$PART"
      env: {PART: "${{ matrix.part }}"}
  cluster:
    runs-on: ubuntu-26.04
    timeout-minutes: 180
    steps:
    - uses: actions/checkout@11d5960a326750d5838078e36cf38b85af677262 # v4.4.0
      with: {fetch-depth: 0} # tests run released versions
    - run: .ci/free-disk
    - uses: actions/setup-python@a26af69be951a213d495a4c3e4e4022e16d87065 # v5.6.0
      with: {python-version: "3.15"}
    - uses: actions/setup-go@40f1582b2485089dde7abd97c1529aa768e1baff # v5.6.0
      with: {go-version: "1.27", cache: false}
    - uses: actions/cache@0057852bfaa89a56745cba8c7296529d2fc39830 # v4.3.0
      with:
        path: ~/.cache/fedtrain
        key: cluster-${{ hashFiles('constraints.txt', 'pyproject.toml', 'devcluster/go/*/go.sum') }}
    - run: .ci/as-root make tools
    - uses: mamba-org/setup-micromamba@add3a49764cedee8ee24e82dfde87f5bc2914462 # v2.0.7
      with: {init-shell: none}
    - run: .ci/as-root make test-weekly PART=cluster
