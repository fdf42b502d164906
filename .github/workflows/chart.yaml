# The chart, linted strictly and packed, for every change of it.
name: chart
on:
  push: {branches: [main], paths: [charts/**]}
  pull_request: {paths: [charts/**]}
permissions: {contents: read}
env:
  REGISTRY: ghcr.io/${{ github.repository }}
jobs:
  chart:
    runs-on: ubuntu-26.04
    timeout-minutes: 30
    steps:
    - uses: actions/checkout@11d5960a326750d5838078e36cf38b85af677262 # v4.4.0
    - uses: actions/setup-python@a26af69be951a213d495a4c3e4e4022e16d87065 # v5.6.0
      with: {python-version: "3.15"}
    - uses: actions/setup-go@40f1582b2485089dde7abd97c1529aa768e1baff # v5.6.0
      with: {go-version: "1.27", cache: false}
    - run: make chart
    - uses: actions/upload-artifact@ea165f8d65b6e75b540449e92b4886f43607fa02 # v4.6.2
      with: {name: chart, path: dist/*.tgz}
