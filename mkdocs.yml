# The documentation as a site: `make docs`. The site loads nothing from other servers: no fonts, no
# scripts, no counting of visitors.
site_name: fedtrain
site_description: Federated learning for large models on Kubernetes
copyright: Apache-2.0
docs_dir: docs
site_dir: site
use_directory_urls: true
strict: true

theme:
  name: material
  font: false
  features:
  - navigation.tabs
  - navigation.top
  - navigation.indexes
  - navigation.footer
  - search.highlight
  - search.suggest
  - content.code.copy
  - toc.follow
  palette:
  - media: "(prefers-color-scheme: light)"
    scheme: default
    primary: indigo
    toggle: {icon: material/weather-night, name: Dark}
  - media: "(prefers-color-scheme: dark)"
    scheme: slate
    primary: indigo
    toggle: {icon: material/weather-sunny, name: Light}

extra:
  generator: false
  # The address of the repository. Without it, links to sources become plain file names. `repo_url` is
  # not used, because the theme would ask GitHub for the number of stars.
  repository: !ENV [FEDTRAIN_REPOSITORY, ""]
extra_css: [site.css]

hooks: [generate/hooks.py]
plugins: [search]
markdown_extensions:
- admonition
- attr_list
- md_in_html
- tables
- toc: {permalink: true, permalink_title: Link to this}
- pymdownx.highlight: {pygments_lang_class: true}
- pymdownx.inlinehilite
- pymdownx.superfences
- pymdownx.tabbed: {alternate_style: true}

validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

nav:
- fedtrain:
  - index.md
  - Limits: explanation/limits.md
  - Comparison: explanation/comparison.md
- Train:
  - Get started:
    - Install fedtrain: tutorial/install.md
    - Train on your laptop: tutorial/laptop.md
    - Fine-tune a language model: tutorial/finetune.md
  - Without code:
    - Tune the recipe: how-to/recipe.md
    - Train large models: how-to/large-models.md
    - Classify text or find entities: how-to/classify.md
  - With your own code:
    - Write a script: how-to/script.md
    - Use Transformers or TRL: how-to/trainer.md
    - Train LoRA adapters: how-to/adapters.md
    - Migrate from Flower or FLARE: how-to/migrate.md
  - Protect the data:
    - Train with differential privacy: how-to/differential-privacy.md
    - Use secure aggregation: explanation/sealed.md
  - Use the result:
    - Evaluate: how-to/evaluation.md
    - Personalize: how-to/personalization.md
    - Export and serve: how-to/hugging-face.md
    - Train again: how-to/train-again.md
  - Go further:
    - Use a notebook: how-to/notebook.md
    - Track metrics: how-to/tracking.md
    - Write a strategy: how-to/extend.md
  - Examples:
    - A first federation: examples/00-first/README.md
    - Handwritten digits: examples/01-digits/README.md
    - LoRA fine-tuning: examples/02-lora-llm/README.md
    - DiLoCo: examples/03-diloco/README.md
    - Malicious participants: examples/04-untrusted/README.md
    - Remote sites: examples/05-sites/README.md
    - Differential privacy: examples/06-private/README.md
    - Classify text: examples/07-classify/README.md
    - Find entities: examples/08-tag/README.md
    - Shared noise: examples/09-shared-noise/README.md
    - A language model with kubectl: examples/10-kubernetes/README.md
- Own data:
  - Get started:
    - Use the web page: how-to/ui.md
    - Set up your site: how-to/site-operations.md
  - Protect people:
    - Set a privacy limit: how-to/site-privacy.md
    - Exchange keys: how-to/identities.md
  - Answer a request:
    - Try the training: how-to/site-check.md
    - Give or withdraw consent: explanation/consent.md
  - Afterwards:
    - Get the model: how-to/site-results.md
    - See what left: how-to/site-log.md
  - Assess the risk:
    - What epsilon guarantees: explanation/privacy.md
    - Threat model: explanation/threats.md
- Coordinate:
  - Sites:
    - Train across sites: tutorial/sites.md
    - Coordinate sites: how-to/sites.md
    - Train over slow networks: how-to/slow-networks.md
  - Kubernetes:
    - Train on Kubernetes: tutorial/cluster.md
    - Helm chart: charts/fedtrain/README.md
    - Storage: how-to/storage.md
    - GPUs: how-to/gpus.md
  - Operations:
    - Monitor trainings: how-to/monitoring.md
    - Queue, debug and back up: how-to/cluster.md
    - Upgrade: how-to/upgrade.md
- Contribute:
  - Design:
    - How a round works: explanation/round.md
    - Fault tolerance: explanation/faults.md
    - Numerics: explanation/numerics.md
  - Code:
    - Build and test: CONTRIBUTING.md
    - Report a vulnerability: SECURITY.md
  - Design decisions: decisions/
- Reference:
  - reference/index.md
  - Glossary: reference/glossary.md
  - FederatedTraining: reference/training.md
  - FederatedRound: reference/round.md
  - FederatedSite: reference/site.md
  - FederatedConsent: reference/consent.md
  - FederatedAllowlist: reference/allowlist.md
  - Python API: reference/python.md
  - Command line: reference/cli.md
  - Training data: reference/data.md
  - Language models: reference/models.md
  - Strategies: reference/strategies.md
  - Formulas: reference/formulas.md
  - Failures and reasons: reference/failures.md
  - Metrics: reference/metrics.md
  - Patches: reference/patches.md
  - Gateway protocol: reference/protocol.md
  - Task contract: reference/contract.md
  - Changelog: CHANGELOG.md
- Benchmarks:
  - benchmarks/index.md
  - benchmarks/rounds.md
  - benchmarks/aggregation.md
  - benchmarks/operator.md
  - benchmarks/sites.md
  - benchmarks/slow-networks.md
  - benchmarks/privacy.md
  - benchmarks/fine-tuning.md
  - benchmarks/large-models.md
