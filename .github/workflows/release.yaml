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
    - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
    - uses: actions/setup-python@6d4fd22b20465ccc0f7354476588e8df7c9ca0e0 # v7.1.0
      with: {python-version: "3.15"}
    - uses: actions/setup-go@d8cbb8045d7f43706b9177cceb36c1f91a6644d5 # v7.1.0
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
    - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
    - uses: actions/setup-python@6d4fd22b20465ccc0f7354476588e8df7c9ca0e0 # v7.1.0
      with: {python-version: "3.15"}
    - run: make publish-wheel
      env: {GH_TOKEN: "${{ github.token }}", TAG: "${{ github.ref_name }}"}
