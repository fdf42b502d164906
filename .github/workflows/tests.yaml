# The targets of .ci/run. GitHub sets CI, so an unexpected skip fails.
name: tests
on:
  push: {branches: [main]}
  pull_request:
permissions: {contents: read}
concurrency: {group: "tests-${{ github.ref }}", cancel-in-progress: true}
jobs:
  test:
    runs-on: ubuntu-26.04
    timeout-minutes: 60
    steps:
    - uses: actions/checkout@11d5960a326750d5838078e36cf38b85af677262 # v4.4.0
      with: {fetch-depth: 0} # tests run released versions
    - uses: actions/setup-python@a26af69be951a213d495a4c3e4e4022e16d87065 # v5.6.0
      with: {python-version: "3.15"}
    - uses: actions/cache@0057852bfaa89a56745cba8c7296529d2fc39830 # v4.3.0
      with:
        path: ~/.cache/fedtrain
        key: check-${{ hashFiles('constraints.txt', 'pyproject.toml') }}
    - run: make check
    - run: make test-slow
  macos: # the first two examples, which are still untried on a real Mac
    runs-on: macos-15
    timeout-minutes: 60
    steps:
    - uses: actions/checkout@11d5960a326750d5838078e36cf38b85af677262 # v4.4.0
    - uses: actions/setup-python@a26af69be951a213d495a4c3e4e4022e16d87065 # v5.6.0
      with: {python-version: "3.15"}
    - run: make digits
    - run: make run
  test-cluster:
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
    - run: .ci/as-root make test-cluster
