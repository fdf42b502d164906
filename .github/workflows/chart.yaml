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
    - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
    - uses: actions/setup-python@6d4fd22b20465ccc0f7354476588e8df7c9ca0e0 # v7.1.0
      with: {python-version: "3.15"}
    - uses: actions/setup-go@d8cbb8045d7f43706b9177cceb36c1f91a6644d5 # v7.1.0
      with: {go-version: "1.27", cache: false}
    - run: make chart
    - uses: actions/upload-artifact@cf430e030ddbb5b0abf93d22962f4752f3646cd9 # v7.0.2
      with: {name: chart, path: dist/*.tgz}
