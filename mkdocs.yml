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

not_in_nav: |
  /examples/*/
  /devcluster/

validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

nav:
- fedtrain: index.md
- Start:
  - Try it:
    - Install fedtrain: tutorial/install.md
    - Train on your laptop: tutorial/laptop.md
    - Fine-tune a language model: tutorial/finetune.md
    - Use your own data: tutorial/own-data.md
    - Train on Kubernetes: tutorial/cluster.md
  - Understand it:
    - How a round works: explanation/round.md
    - Limits: explanation/limits.md
    - Comparison: explanation/comparison.md
  - Examples: examples/README.md
- Train:
  - Without code:
    - Tune the recipe: how-to/recipe.md
    - Train large models on GPUs: how-to/large-models.md
    - Classify text or find entities: how-to/classify.md
  - With your own code:
    - Write a training script: how-to/script.md
    - Port a DDP, Accelerate or Lightning script: how-to/ports.md
    - Use the Transformers Trainer or TRL: how-to/trainer.md
    - Train LoRA adapters: how-to/adapters.md
    - Migrate from Flower or FLARE: how-to/migrate.md
    - Extend fedtrain: how-to/extend.md
  - Use the result:
    - Evaluate a model: how-to/evaluation.md
    - Track metrics or use a notebook: how-to/tracking.md
    - Export and serve a model: how-to/hugging-face.md
    - Before you release a model: how-to/release.md
    - Train again or personalize: how-to/train-again.md
- Operate:
  - Helm chart: charts/fedtrain/README.md
  - Configure a cluster: how-to/cluster.md
  - Configure storage: how-to/storage.md
  - Get a base model: how-to/base-models.md
  - Monitor trainings: how-to/monitoring.md
  - Troubleshoot a training: how-to/troubleshoot.md
  - Back up and restore: how-to/restore.md
  - Upgrade: how-to/upgrade.md
- Sites:
  - If you coordinate:
    - Train across sites: tutorial/sites.md
    - Coordinate sites: how-to/sites.md
    - Train over slow networks: how-to/slow-networks.md
  - If you own data:
    - Set up your site: how-to/site-operations.md
    - Run a site in a container: how-to/site-container.md
    - Approve a training: how-to/approve.md
- Privacy:
  - Protect the data:
    - Train with differential privacy: how-to/differential-privacy.md
    - Secure aggregation: explanation/sealed.md
    - Protect people's data at a site: how-to/site-privacy.md
  - Assess the risk:
    - What epsilon guarantees: explanation/privacy.md
    - Threat model: explanation/threats.md
- Reference:
  - FederatedTraining: reference/training.md
  - Command line: reference/cli.md
  - Python API: reference/python.md
  - Training data: reference/data.md
  - Strategies: reference/strategies.md
  - Metrics: reference/metrics.md
  - Failures and reasons: reference/failures.md
  - Rules at a site: reference/site-rules.md
  - Glossary: reference/glossary.md
  - Rules for coordinating sites: reference/coordination.md
  - Private training loops: reference/private-loops.md
  - Language models: reference/models.md
  - How recipes train: reference/recipes.md
  - Hardware: reference/hardware.md
  - Volumes: reference/volumes.md
  - Scores and verdicts: reference/scores.md
  - Exports and predictions: reference/exports.md
  - Metrics in MLflow and TensorBoard: reference/tracked-metrics.md
  - Formulas: reference/formulas.md
  - The check of memorization: reference/memorization.md
  - Releases:
    - CHANGELOG.md
    - Advisories and wrong results: reference/advisories.md
  - Other resources:
    - A training's status: reference/status.md
    - FederatedRound: reference/round.md
    - FederatedSite: reference/site.md
    - FederatedConsent: reference/consent.md
    - FederatedAllowlist: reference/allowlist.md
  - Benchmarks:
    - benchmarks/index.md
    - benchmarks/fine-tuning.md
    - benchmarks/rounds.md
    - benchmarks/privacy.md
    - benchmarks/verdicts.md
  - For contributors:
    - Contributing: CONTRIBUTING.md
    - Security policy: SECURITY.md
    - Design decisions: decisions/
    - Gateway protocol: reference/protocol.md
    - Task contract: reference/contract.md
