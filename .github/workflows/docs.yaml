# The site: built strictly for every change, published from main.
name: docs
on:
  push: {branches: [main]}
  pull_request:
permissions: {contents: read}
env:
  FEDTRAIN_REPOSITORY: ${{ github.server_url }}/${{ github.repository }}
jobs:
  build:
    runs-on: ubuntu-26.04
    timeout-minutes: 30
    steps:
    - uses: actions/checkout@11d5960a326750d5838078e36cf38b85af677262 # v4.4.0
    - uses: actions/setup-python@a26af69be951a213d495a4c3e4e4022e16d87065 # v5.6.0
      with: {python-version: "3.15"}
    - run: make docs
    - uses: actions/upload-pages-artifact@56afc609e74202658d3ffba0e8f6dda462b719fa # v3.0.1
      with: {path: site}
  publish:
    if: github.ref == 'refs/heads/main'
    needs: build
    runs-on: ubuntu-26.04
    timeout-minutes: 10
    permissions: {pages: write, id-token: write}
    environment: {name: github-pages}
    steps:
    - uses: actions/deploy-pages@d6db90164ac5ed86f2b6aed7e0febac5b3c0c03e # v4.0.5
