# A tag v1.2.3 that passes test-release is a release: the wheels, the chart, the bills of materials,
# the changelog's section, and the images.
name: release
on:
  push: {tags: ["v*"]}
permissions: {contents: write}
env:
  REGISTRY: ghcr.io/${{ github.repository }}
  SOURCE: ${{ github.server_url }}/${{ github.repository }}
jobs:
  test:
    uses: ./.github/workflows/test-release.yaml
    permissions: {contents: read}
  images:
    needs: test
    uses: ./.github/workflows/images.yaml
    permissions: {contents: read, packages: write}
  release:
    needs: [test, images] # the chart names the images
    runs-on: ubuntu-26.04
    timeout-minutes: 60
    steps:
    - uses: actions/checkout@11d5960a326750d5838078e36cf38b85af677262 # v4.4.0
    - uses: actions/setup-python@a26af69be951a213d495a4c3e4e4022e16d87065 # v5.6.0
      with: {python-version: "3.15"}
    - uses: actions/setup-go@40f1582b2485089dde7abd97c1529aa768e1baff # v5.6.0
      with: {go-version: "1.27", cache: false}
    - run: make publish TESTED="$GITHUB_SHA"
      # In the environment, where the name of a tag is text and no program.
      env: {GH_TOKEN: "${{ github.token }}", TAG: "${{ github.ref_name }}"}
  wheels: # the job release adds the wheel for Linux on x86-64, and the one without a compiled kernel
    needs: release
    strategy:
      fail-fast: false
      matrix: {machine: [ubuntu-26.04-arm, macos-15]}
    runs-on: ${{ matrix.machine }}
    timeout-minutes: 60
    steps:
    - uses: actions/checkout@11d5960a326750d5838078e36cf38b85af677262 # v4.4.0
    - uses: actions/setup-python@a26af69be951a213d495a4c3e4e4022e16d87065 # v5.6.0
      with: {python-version: "3.15"}
    - run: make publish-wheel
      env: {GH_TOKEN: "${{ github.token }}", TAG: "${{ github.ref_name }}"}
