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
    - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
      with: {fetch-depth: 0} # tests run released versions
    - uses: actions/setup-python@6d4fd22b20465ccc0f7354476588e8df7c9ca0e0 # v7.1.0
      with: {python-version: "3.15"}
    - uses: actions/cache@55cc8345863c7cc4c66a329aec7e433d2d1c52a9 # v6.1.0
      with:
        path: ~/.cache/fedtrain
        key: check-${{ hashFiles('constraints.txt', 'pyproject.toml') }}
    - run: make check
    - run: make test-slow
  macos: # the first two examples, which are still untried on a real Mac
    runs-on: macos-15
    timeout-minutes: 60
    steps:
    - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
    - uses: actions/setup-python@6d4fd22b20465ccc0f7354476588e8df7c9ca0e0 # v7.1.0
      with: {python-version: "3.15"}
    - run: make digits
    - run: make run
  test-cluster:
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
    - run: .ci/as-root make test-cluster
