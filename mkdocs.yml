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
- fedtrain: index.md
- Tutorial:
  - tutorial/index.md
  - On a laptop: tutorial/laptop.md
  - Fine-tune a language model: tutorial/finetune.md
  - On a cluster: tutorial/cluster.md
  - At sites of their own: tutorial/sites.md
  - Examples:
    - Handwritten digits: examples/01-digits/README.md
    - A language model: examples/02-lora-llm/README.md
    - DiLoCo: examples/03-diloco/README.md
    - Participants who mean harm: examples/04-untrusted/README.md
    - A privacy budget: examples/06-private/README.md
- How-to:
  - how-to/index.md
  - Fine-tune:
    - Without code: how-to/recipe.md
    - With TRL: how-to/trl.md
    - Privately: how-to/private-llm.md
    - Use, serve or upload the model: how-to/serve.md
  - Bring:
    - Your torch script: how-to/script.md
    - Your Hugging Face model: how-to/hugging-face.md
    - Adapters: how-to/adapters.md
    - Your GPUs: how-to/gpus.md
    - Your storage: how-to/storage.md
    - A notebook: how-to/notebook.md
    - Your tracker: how-to/tracking.md
    - Your keys: how-to/identities.md
  - Run:
    - With Kueue: how-to/kueue.md
    - Two tenants: how-to/tenants.md
    - Sites of their own: how-to/sites.md
    - Upgrade: how-to/upgrade.md
    - Back up and restore: how-to/backup.md
    - Debug a stuck round: how-to/stuck-round.md
    - The chart: charts/fedtrain/README.md
    - A report: how-to/report.md
  - Runbooks:
    - how-to/runbooks/FedtrainAggregationRejected.md
    - how-to/runbooks/FedtrainExchangeNearlyFull.md
    - how-to/runbooks/FedtrainGatewayDown.md
    - how-to/runbooks/FedtrainOperatorNotReconciling.md
    - how-to/runbooks/FedtrainParticipantQuarantined.md
    - how-to/runbooks/FedtrainQuorumMissed.md
    - how-to/runbooks/FedtrainRoundStuck.md
    - how-to/runbooks/FedtrainSiteAway.md
  - Migrate:
    - From Flower: how-to/from-flower.md
    - From FLARE: how-to/from-flare.md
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
  - Strategies: reference/strategies.md
  - Formulas: reference/formulas.md
  - Failures and reasons: reference/failures.md
  - Metrics: reference/metrics.md
  - Task contract: reference/contract.md
  - Changelog: CHANGELOG.md
- Explanation:
  - explanation/index.md
  - How a round works: explanation/round.md
  - Limits: explanation/limits.md
  - Comparison: explanation/comparison.md
  - Resident pods: explanation/resident.md
  - Differential privacy: explanation/privacy.md
  - Secure aggregation: explanation/sealed.md
  - Consent: explanation/consent.md
  - Threat model: explanation/threats.md
  - Report a vulnerability: SECURITY.md
  - Fault tolerance: explanation/faults.md
  - Numerics: explanation/numerics.md
  - How the operator uses kopf: explanation/kopf.md
  - Design decisions: decisions/
- Benchmarks:
  - benchmarks/index.md
  - benchmarks/rounds.md
  - benchmarks/aggregation.md
  - benchmarks/operator.md
  - benchmarks/sites.md
  - benchmarks/secure-aggregation.md
  - benchmarks/fine-tuning.md
  - benchmarks/convergence.md
