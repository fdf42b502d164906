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
    - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
    - uses: actions/setup-python@6d4fd22b20465ccc0f7354476588e8df7c9ca0e0 # v7.1.0
      with: {python-version: "3.15"}
    - run: make docs
    - uses: actions/upload-pages-artifact@184611a949513b20f61dfa428290541c8711cfdf # v5.0.1
      with: {path: site}
  publish:
    if: github.ref == 'refs/heads/main'
    needs: build
    runs-on: ubuntu-26.04
    timeout-minutes: 10
    permissions: {pages: write, id-token: write}
    environment: {name: github-pages}
    steps:
    - uses: actions/deploy-pages@368f82528645a54fb793d4d04e342629a3f51346 # v5.0.1
