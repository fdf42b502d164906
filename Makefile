# `make help` lists the targets. They install Python packages into a cache (FEDTRAIN_CACHE, by
# default ~/.cache/fedtrain), never into the system's Python. `make run` makes an ordinary .venv here.

SHELL := /bin/bash
.DEFAULT_GOAL := help
PYTHON ?= python3
unexport PART # examples/00-first reads a variable of that name
export PYTHONPATH := $(CURDIR)/operator:$(CURDIR)/trainer:$(CURDIR)
# Tests start many processes, so Python must store compiled modules.
export PYTHONDONTWRITEBYTECODE :=
# Checkouts share mypy's cache, so a new one need not read torch's types again.
export MYPY_CACHE_DIR ?= $(or $(FEDTRAIN_CACHE),$(HOME)/.cache/fedtrain)/mypy

# The virtual environment, created when a target first needs it.
VENV = $(eval VENV := $$(shell $(PYTHON) .ci/venv || echo .venv-failed))$(VENV)
RUN = PATH="$(VENV)/bin:$$PATH"

.PHONY: help
help: ## Show this help
	@awk -F ':.*## ' '/^##@ / {print "\n" substr($$0, 5) ":"} \
		/^[a-z-]+:.*## / {printf "  %-17s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

# Prints a line every 10 seconds while a command runs that has no progress of its own.
WHILE = $(PYTHON) examples/waiting.py
# Installs a part of .venv. Its programs do not start after the checkout was moved, so then it is
# made again. This does not use $(MAKE), which `make -n` would run.
PREPARE = if test -e .venv/ready && ! .venv/bin/fedtrain version > /dev/null 2>&1; \
	then rm -r .venv; fi; make --silent

LORA = examples/02-lora-llm
CLAIMS = $(foreach name,north south west,--claim $(name)=runs/diagnoses/data/$(name))
##@ Try it
.PHONY: run finetune
run: ## Fine-tune a pretrained language model at three hospitals, on this machine
	@$(PREPARE) .venv/ready
	@$(WHILE) checking .venv/bin/python $(LORA)/check.py
	@$(PREPARE) .venv/all
	@echo "== three hospitals teach a language model the specialty of a diagnosis: $(LORA)"
	@rm -rf runs/diagnoses
	@$(WHILE) "writing the tables" .venv/bin/python $(LORA)/prepare.py runs/diagnoses --tests-each 20
	@# The example has a manifest of its own, with a system prompt, so it uses only init's folders.
	@$(WHILE) "splitting the tables" .venv/bin/fedtrain init runs/diagnoses/train.csv \
		--test runs/diagnoses/test.csv --prompt diagnosis --completion specialty --split-by hospital \
		--out runs/diagnoses > runs/diagnoses/init.log
	.venv/bin/fedtrain run $(LORA)/federation.yaml --out runs/lora --jobs 3 $(CLAIMS)
	@.venv/bin/python $(LORA)/compare.py runs/lora
	@echo
	@echo "next:   . .venv/bin/activate && fedtrain predict runs/lora runs/diagnoses/test.csv"
	@echo "docs:   docs/tutorial/own-data.md shows how to use your own model and data"
finetune: run

.PHONY: digits
digits: ## Train a small model without torch or the Hub: three hospitals learn digits
	@$(PREPARE) .venv/digits
	@echo "== three hospitals learn handwritten digits: examples/00-first"
	.venv/bin/fedtrain run examples/00-first/federation.yaml --out runs/first
	@.venv/bin/fedtrain report runs/first -o runs/first.html > /dev/null
	@echo "report: $(CURDIR)/runs/first.html"
	@echo "next:   . .venv/bin/activate && fedtrain describe runs/first"
	@echo "docs:   docs/tutorial/laptop.md explains the example"

.PHONY: private
private: ## Train a private model and compare it with each hospital's own, on this machine
	@$(PREPARE) .venv/all
	@echo "== five hospitals share the noise that protects their patients: examples/09-shared-noise"
	@# These hospitals are made up, so each run may begin with new keys and new ledgers.
	@rm -rf runs/triage
	@$(WHILE) "writing the tables" .venv/bin/python examples/09-shared-noise/prepare.py runs/triage
	@echo "== splitting one table by hospital, and making throwaway keys: fedtrain init"
	@$(WHILE) splitting .venv/bin/fedtrain init runs/triage/train.csv --test runs/triage/test.csv \
		--text diagnosis --label specialty --split-by hospital --epsilon 3 --one-record-per-person \
		--name triage --out runs/triage
	@echo "== the hospitals train together, and then alone"
	.venv/bin/fedtrain run runs/triage/federation.yaml --out runs/triage/out --jobs 5
	@echo "== classifying new diagnoses: fedtrain predict runs/triage/out runs/triage/new.csv"
	@$(WHILE) classifying .venv/bin/fedtrain predict runs/triage/out runs/triage/new.csv
	@echo "docs:   docs/tutorial/sites.md trains the same model at separate sites"

INSTALL = $(WHILE) installing $(PYTHON) .ci/venv --into .venv
.venv/ready: pyproject.toml constraints.txt
	@$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 15))' || \
		{ echo "$(PYTHON) is not Python 3.15 or newer; name another: make run PYTHON=python3.15"; exit 1; }
	@echo "== installing the command fedtrain into .venv"
	@$(INSTALL) local,hub
	@touch $@

.venv/digits: .venv/ready
	@echo "== adding scikit-learn, which has the digits"
	@$(INSTALL) local scikit-learn
	@touch $@

.venv/all: .venv/ready
	@echo "== adding torch, Transformers and PEFT: a download of a few gigabytes"
	@$(INSTALL) all simple-icd-10-cm
	@# Python compiles a module at its first import, which each participant would otherwise do at once.
	@$(WHILE) installing .venv/bin/python -c 'import peft, fedtrain.recipes.sft.recipe'
	@touch $@

.PHONY: demo
demo: ## Start a real cluster here, install the chart, and run the first example
	venv=$$($(PYTHON) .ci/venv operator) && PATH="$$venv/bin:$$PATH" python examples/demo.py

# GitHub and .ci/run set CI.
PYTEST = pytest -q --dist loadfile $(if $(CI),--strict-skips --slowest-files=15)
# `make check IMITATE=macos` hides what macOS lacks.
IMITATION = $(if $(IMITATE),PYTHONPATH="$(or $(realpath tests/support/local/$(IMITATE)),\
	$(error IMITATE=$(IMITATE) is unknown; use macos)):$$PYTHONPATH")
# Each worker has one thread, and runs whole files, whose tests share fixtures.
TEST_UNFORKED = $(RUN) $(IMITATION) OMP_NUM_THREADS=1 $(PYTEST) --no-loadscope-reorder
TEST = $(TEST_UNFORKED) --fork
TEST_GPU = $(RUN) OMP_NUM_THREADS=1 python -m devcluster.simulated_gpu --unless-real --count 2 \
	$(PYTEST)
ALONE = not apiserver and not cluster and not release and not gpu
PYTHON_ONLY = $(ALONE) and not system
QUICK = not thorough and not processes

# The compiled kernel for sums and codecs; without a C compiler, numpy does its work.
KERNEL = trainer/fedtrain/kernel/libkernel.so
$(KERNEL): trainer/fedtrain/kernel/kernel.c trainer/fedtrain/kernel/compiler.py
	-$(RUN) python -m fedtrain.aggregation.kernel

##@ Test and develop
.PHONY: lint
lint: ## Check formatting, style, types and import layers
	$(RUN) ruff format --check .
	$(RUN) ruff check .
	@# mypy can crash (exit code 2) on the cache of another commit, which the second command renews.
	$(RUN) mypy || { test $$? = 2 && $(RUN) mypy --no-incremental; }
	$(RUN) lint-imports --no-cache

# `make test` runs a fixed list, so that it does not grow with each feature.
CORE = $(addprefix tests/,api rounds verdicts resources controller kube contract common aggregation \
	strategies files hub supervisor forecast report generate)
SMOKE = tests/recipes/test_smoke.py tests/sites/agent/test_agent.py tests/shared_noise/test_run.py
OF_CHECK = (smoke or $(QUICK)) and $(PYTHON_ONLY)
TEST_QUICK = $(TEST) -n auto -m "$(OF_CHECK)"
.PHONY: test
test: $(KERNEL) ## The core's quick tests and a few whole trainings; it needs only Python
	$(TEST_QUICK) $(CORE) $(SMOKE)
	@echo "next: 'make check' adds lint and the other quick tests, and '.ci/run' some slow ones"

.PHONY: check
check: lint test test-rest ## Lint, and all quick tests and smoke tests; run it before a commit

.PHONY: test-rest
test-rest: $(KERNEL) ## A part of make check: the tests that make test leaves out
	$(TEST_QUICK) $(addprefix --ignore=,$(CORE) $(SMOKE))

.PHONY: tools
tools:
	$(PYTHON) -c 'from devcluster import packages; packages.ensure(packages.NEEDED | packages.BROWSER)'
	$(PYTHON) -c 'from devcluster import binaries, cluster; binaries.build_all([*cluster.PROGRAMS, "helm"])'

.PHONY: proxies
proxies: # nginx and Traefik, for the release tests of sites
	$(PYTHON) -c 'from devcluster import proxies; proxies.ensure()'

# The aggregator and the hub fork, and processes with torch fork slowly, so their tests have workers
# without torch.
FORKING = tests/aggregation tests/files tests/hub
SLOW = (thorough or processes) and not smoke and $(PYTHON_ONLY)
# Of the tests that `make check` leaves out, .ci/run has these, and the gate has all others.
KEPT = (promise or stored or smoke) and not release
.PHONY: test-slow
test-slow: $(KERNEL) ## A part of .ci/run: slow tests of promises and stored formats
	$(TEST) -n 2 -m "$(KEPT) and $(SLOW)"

.PHONY: test-cluster
test-cluster: tools $(KERNEL) ## A part of .ci/run: those that need Debian, root and Go
	$(TEST) -n 2 -m "$(KEPT) and (cluster or system or apiserver) and not gpu"
	$(TEST_GPU) -n 0 -m "$(KEPT) and gpu"

.PHONY: test-gpu
test-gpu: $(KERNEL) ## All GPU tests, on this machine's GPUs or else on simulated ones: minutes
	$(TEST_GPU) -n 2 -m gpu

# A part of test-release or test-weekly is a target, and so is each of its steps, PART.STEP, so that
# --keep-going runs the later ones after a failure.
RELEASE_PARTS = tests gpu cluster
WEEKLY_PARTS = lowest newest older newer shares strategies tools long cluster
CHECK_PART = $(if $(filter-out $(1),$(PART)),$(error PART=$(PART) is not one of: $(1)))
.PHONY: $(addprefix test-release-,$(RELEASE_PARTS)) $(addprefix test-weekly-,$(WEEKLY_PARTS))

# Each line has a commit, and a part of the gate that has passed on it.
TESTED_FILE = .tested
# The checkout's commit, or nothing if a file differs from it.
CLEAN_COMMIT = $(if $(shell git status --porcelain),,$(shell git rev-parse HEAD))
PASSED_PARTS = $(shell sed -n 's/^$(CLEAN_COMMIT) //p' $(TESTED_FILE) 2> /dev/null)
CHOSEN_PARTS = $(or $(PART),$(filter-out $(PASSED_PARTS),$(RELEASE_PARTS)))
.PHONY: test-release
test-release: ## The parts of the gate that this commit has yet to pass, or PART=tests, gpu or cluster
	$(call CHECK_PART,$(RELEASE_PARTS))
	$(if $(CHOSEN_PARTS),$(MAKE) --keep-going $(addprefix record-,$(CHOSEN_PARTS)),@echo "all have passed")

# make expands a whole recipe before it runs, so this records the commit at which the tests began.
record-%:
	@echo "$$(grep -s -v ' $*$$' $(TESTED_FILE))" > $(TESTED_FILE)
	$(MAKE) --keep-going test-release-$*
	$(if $(CLEAN_COMMIT),echo $(CLEAN_COMMIT) $* >> $(TESTED_FILE))

.PHONY: test-weekly
test-weekly: ## The tests outside the gate, which take hours; CONTRIBUTING.md says when to run each PART
	$(call CHECK_PART,$(WEEKLY_PARTS))
	$(MAKE) --keep-going $(addprefix $@-,$(or $(PART),$(WEEKLY_PARTS)))

# These tests are about a program's start, among other things, so the gate does not fork them.
STARTING = tests/cli tests/docs
PORTS = tests/docs/test_ports.py # an exception: it starts dozens of ranks only to compare their models
# The release tests of these places are weekly ones.
SHARES = tests/shares
OTHER_IMPLEMENTATIONS = $(addprefix tests/strategies/test_against_,byzfl.py flower.py)
TOOLS = tests/benchmarks tests/devcluster tests/soak
GANG = tests/controller/test_gang_scheduling.py
# These have cases of over a minute.
LONG = tests/hf/test_example_scripts.py tests/sealing/test_slow_site.py \
	$(addprefix tests/sites/test_,base_model_runs.py best_result_runs.py killed.py tutorial.py) \
	$(addprefix tests/recipes/test_,epoch_runs.py example.py forked_runs.py new_recipe.py) \
	$(addprefix tests/recipes/test_,tagging_runs.py text_classification_runs.py)
NOT_WEEKLY = $(addprefix --ignore=,$(SHARES) $(OTHER_IMPLEMENTATIONS) $(TOOLS) $(GANG) $(LONG))
# On a real cluster it is the other way round, and only these files' release tests are in the gate.
GATE_CLUSTER = tests/e2e/test_readme.py tests/e2e/test_released_upgrade.py
RELEASE_HERE = not ($(KEPT)) and not ($(OF_CHECK)) and not cluster and not gpu
TEST_ON_CLUSTER = workers=$$($(PYTHON) -m devcluster.disk) && $(TEST) -n $$workers -m "release and cluster"

test-release-tests: $(addprefix test-release-tests.,forking starting unforked ports rest)
test-release-tests.forking: tools $(KERNEL)
	$(TEST) -n 2 -m "$(RELEASE_HERE)" $(FORKING)
test-release-tests.starting: tools $(KERNEL)
	$(TEST_UNFORKED) -n 2 -m "$(RELEASE_HERE)" $(STARTING) --ignore=$(PORTS)
test-release-tests.unforked: $(KERNEL) # .ci/run has run these, but with forked programs
	$(TEST_UNFORKED) -n 2 -m "$(KEPT) and (smoke or processes) and $(PYTHON_ONLY)" $(STARTING) $(SMOKE)
test-release-tests.ports: $(KERNEL)
	$(TEST) -n 0 -m "$(RELEASE_HERE)" $(PORTS)
test-release-tests.rest: tools proxies $(KERNEL)
	$(TEST) -n 3 -m "$(RELEASE_HERE)" $(addprefix --ignore=,$(FORKING) $(STARTING)) $(NOT_WEEKLY)
test-release-gpu: tools $(KERNEL)
	$(TEST_GPU) -n 2 -m "gpu and not ($(KEPT))" $(NOT_WEEKLY)
test-release-cluster: $(addprefix test-release-cluster.,short long)
test-release-cluster.short: tools
	$(TEST) -n 2 -m "cluster and not release and not ($(KEPT))"
test-release-cluster.long: tools
	$(TEST_ON_CLUSTER) $(GATE_CLUSTER)

test-weekly-shares: tools $(KERNEL)
	$(TEST_UNFORKED) -n 2 -m "$(RELEASE_HERE)" $(SHARES)
test-weekly-strategies: $(KERNEL)
	$(TEST) -n 2 -m "$(RELEASE_HERE)" $(OTHER_IMPLEMENTATIONS)
test-weekly-tools: $(addprefix test-weekly-tools.,cpu gpu)
test-weekly-tools.cpu: tools proxies $(KERNEL)
	$(TEST_UNFORKED) -n 2 -m "$(RELEASE_HERE)" $(TOOLS)
test-weekly-tools.gpu: $(KERNEL)
	$(TEST_GPU) -n 2 -m "gpu and not ($(KEPT))" $(TOOLS)
test-weekly-long: tools $(KERNEL)
	$(TEST) -n 2 -m "$(RELEASE_HERE)" $(LONG)
test-weekly-cluster: tools
	$(TEST_ON_CLUSTER) $(addprefix --ignore=,$(GATE_CLUSTER))

# Files whose release tests also depend on the versions of libraries, or on that of Kubernetes.
OF_LIBRARIES = tests/tracking/test_mlflow.py tests/recipes/test_templates.py \
	$(addprefix tests/hf/test_,other_tools.py reference_model.py round_arguments.py)
OF_KUBERNETES = $(addprefix tests/controller/test_,operator.py reconcile.py remote_jobs.py volumes.py) \
	tests/resources/test_pod_security.py tests/sites/*/test_kubernetes*.py
# Tests with the oldest or the newest dependencies. Importing those is part of the subject, so no
# program is forked.
TEST_VERSIONS = venv=$$($(PYTHON) .ci/venv dev $*) && PATH="$$venv/bin:$$PATH" OMP_NUM_THREADS=1 \
	$(PYTEST) -n 2
NO_BYZFL = --ignore=tests/strategies/test_against_byzfl.py # its torchvision needs the pinned torch
VERSIONS = test-weekly-lowest test-weekly-newest
$(VERSIONS): %: %.forking %.rest %.libraries
$(VERSIONS:=.libraries): test-weekly-%.libraries: tools
	$(TEST_VERSIONS) -m "release and not apiserver" -k "not transformers_4" $(OF_LIBRARIES)
$(VERSIONS:=.forking): test-weekly-%.forking: tools
	$(TEST_VERSIONS) -m "$(ALONE)" $(FORKING)
$(VERSIONS:=.rest): test-weekly-%.rest: tools
	$(TEST_VERSIONS) -m "$(ALONE)" $(addprefix --ignore=,$(FORKING)) $(NO_BYZFL)

# Tests with an API server, on the oldest supported Kubernetes. The steps named `programs` compile
# it first, which can take longer than a test may.
test-weekly-older: $(addprefix test-weekly-older.,programs usual release)
test-weekly-older.programs: tools
	FEDTRAIN_KUBERNETES=1.32 $(PYTHON) -m devcluster binary kube-apiserver
test-weekly-older.usual: tools
	FEDTRAIN_KUBERNETES=1.32 $(TEST) -n 4 -m "apiserver and not release" tests/api \
		tests/controller tests/kube tests/resources tests/sites/*/test_kubernetes*.py \
		--ignore=tests/api/test_random_trainings_finish.py # it would build all controllers of that version
test-weekly-older.release: tools
	FEDTRAIN_KUBERNETES=1.32 $(TEST) -n 2 -m "apiserver and release" tests/api $(OF_KUBERNETES) \
		--ignore=tests/api/test_random_trainings_finish.py
# Tests with an API server and gang scheduling, on the newest Kubernetes.
test-weekly-newer: $(addprefix test-weekly-newer.,programs gang usual release)
test-weekly-newer.programs: tools
	set -e; for name in apiserver controller-manager scheduler; do \
		FEDTRAIN_KUBERNETES=1.37 $(PYTHON) -m devcluster binary kube-$$name; \
	done
	FEDTRAIN_KUBERNETES=1.37 $(PYTHON) -m devcluster binary helm # or the tests of the chart are skipped
test-weekly-newer.gang: tools
	FEDTRAIN_KUBERNETES=1.37 $(TEST) -n 0 $(GANG)
test-weekly-newer.usual: tools
	FEDTRAIN_KUBERNETES=1.37 $(TEST) -n 3 -m "apiserver and not cluster and not release"
test-weekly-newer.release: tools
	FEDTRAIN_KUBERNETES=1.37 $(TEST) -n 2 -m "apiserver and release and not cluster" tests/api \
		tests/chart $(OF_KUBERNETES)

MINUTES ?= 60
.PHONY: soak
soak: tools $(KERNEL) ## Search for faults with new random cases: make soak MINUTES=20
	$(PYTHON) -m devcluster binary kwok > /dev/null # built now, so that it takes no search's time
	$(RUN) OMP_NUM_THREADS=1 python -m tests.soak --minutes $(MINUTES) \
		$(if $(SEED),--seed $(SEED)) $(if $(SEARCHES),--searches $(SEARCHES))

.PHONY: mutants
mutants: $(KERNEL) ## List random mistakes that the quick tests miss: make mutants COUNT=60
	$(RUN) OMP_NUM_THREADS=1 python -m tests.mutants --minutes $(MINUTES) \
		$(if $(SEED),--seed $(SEED)) $(if $(COUNT),--count $(COUNT)) \
		$(if $(SOURCES),--sources $(SOURCES)) $(if $(TESTS),--tests $(TESTS))

.PHONY: bench
bench: $(KERNEL) ## Measure rounds and aggregation; write tables to benchmarks/results/
	$(RUN) python -m benchmarks

.PHONY: fmt
fmt: ## Format the code, and fix what the linter can fix
	$(RUN) ruff check --fix .
	$(RUN) ruff format .

.PHONY: manifests
manifests: ## Write generated files: CRDs, dashboards, install.yaml, reference pages
	$(RUN) python -m generate

.PHONY: docs
docs: ## Build the documentation's site: site/
	NO_MKDOCS_2_WARNING=1 $(RUN) mkdocs build --strict --quiet

##@ Build and release
.PHONY: pins
pins: ## Write the pinned packages of the images, with hashes: requirements/
	$(RUN) python -m release.pins

.PHONY: wheel
wheel: ## Build the wheel twice and compare: dist/
	$(RUN) python -m release.wheel

.PHONY: sbom
sbom: ## Write the images' bills of materials (CycloneDX): dist/
	$(RUN) python -m release.sbom

.PHONY: chart
chart: ## Check and pack the chart, with the images in REGISTRY: dist/
	$(RUN) python -m release.chart $(REGISTRY) --source=$(SOURCE)

# Registry of the images, the program that builds them (docker, podman or buildah), its options.
REGISTRY ?= fedtrain
# The name of an image must be lowercase, unlike that of a GitHub repository.
override REGISTRY := $(shell echo '$(REGISTRY)' | tr '[:upper:]' '[:lower:]')
BUILDER ?= docker
BUILD_OPTIONS ?=
VERSION = $(shell sed -n 's/^VERSION = "\(.*\)"/\1/p' trainer/fedtrain/contract/__init__.py)
# A release builds on a machine of each architecture, and `make push-index` joins their images.
ARCHITECTURES = amd64 arm64
IMAGE_TAG = $(VERSION)$(if $(SUFFIX),-$(SUFFIX))
SUFFIX =
BUILD = $(BUILDER) build $(BUILD_OPTIONS) --build-arg VERSION=$(VERSION) \
	--build-arg REVISION=$(shell git rev-parse HEAD) --build-arg SOURCE=$(SOURCE) \
	--build-arg CREATED=$(shell TZ=UTC git log -1 --date=iso-strict-local --format=%cd | sed 's/+00:00/Z/')
# Another torch for the images trainer and recipes. Only make's command line sets these, because
# other tools' instructions leave variables with such names in the environment.
TORCH =
TORCHVISION =
TORCH_INDEX =
OTHER_TORCH = $(foreach name,TORCH TORCHVISION TORCH_INDEX,$(if $($(name)),--build-arg '$(name)=$($(name))'))

.PHONY: image-controller image-tracker image-trainer image-recipes image-recipes-cpu images push
image-controller: ## Build the controller's image: REGISTRY/controller:VERSION
	$(BUILD) --target controller -t $(REGISTRY)/controller:$(IMAGE_TAG) .
image-tracker: ## Build the tracker's image: REGISTRY/tracker:VERSION
	$(BUILD) --target tracker -t $(REGISTRY)/tracker:$(IMAGE_TAG) .
image-trainer: ## Build the trainer's image: REGISTRY/trainer:VERSION (gigabytes)
	$(BUILD) --target trainer -t $(REGISTRY)/trainer:$(IMAGE_TAG) $(OTHER_TORCH) .
image-recipes: ## Build the image for spec.recipe: REGISTRY/recipes:VERSION (gigabytes)
	$(BUILD) --target recipes -t $(REGISTRY)/recipes:$(IMAGE_TAG) $(OTHER_TORCH) .
image-recipes-cpu: ## Build it without CUDA, from TORCH_WHEEL: REGISTRY/recipes-cpu:VERSION
	$(BUILD) --target recipes-cpu --build-arg TORCH_WHEEL="$$TORCH_WHEEL" \
		-t $(REGISTRY)/recipes-cpu:$(IMAGE_TAG) .
images: image-controller image-tracker image-trainer image-recipes ## Build all images, with the labels of a release
push: ## Push all images to REGISTRY
	$(BUILDER) push $(REGISTRY)/controller:$(IMAGE_TAG)
	$(BUILDER) push $(REGISTRY)/tracker:$(IMAGE_TAG)
	$(BUILDER) push $(REGISTRY)/trainer:$(IMAGE_TAG)
	$(BUILDER) push $(REGISTRY)/recipes:$(IMAGE_TAG)

.PHONY: check-images
check-images: ## Start each image that `make images` has built, and train one round in recipes
	set -e; for name in controller tracker trainer recipes; do \
		release/check-image $(BUILDER) $$name $(REGISTRY)/$$name:$(IMAGE_TAG); \
	done

.PHONY: push-index
push-index: ## Join the images pushed with SUFFIX=amd64 and SUFFIX=arm64 under the tag VERSION
	set -e; for name in controller tracker trainer recipes; do \
		image=$(REGISTRY)/$$name:$(VERSION); \
		docker buildx imagetools create --tag $$image $(addprefix $$image-,$(ARCHITECTURES)); \
	done

# TESTED is the commit that has passed all of test-release in the jobs of a workflow.
TESTED =
IS_TESTED = $(and $(CLEAN_COMMIT),$(filter $(CLEAN_COMMIT),$(TESTED)))
.PHONY: release
release: ## Run test-release, unless this commit has passed it, and build: make release TAG=v1.2.3
	$(RUN) python -m release.changelog --released "$$TAG" > /dev/null
	$(RUN) python -m release.chart $(REGISTRY) # refuses a wrong REGISTRY before the long tests
	$(if $(IS_TESTED),@echo "$(TESTED) has passed test-release",$(MAKE) test-release PART=)
	rm -rf dist
	$(MAKE) wheel sbom chart
	$(MAKE) wheel CC=none # for platforms without a wheel of their own, where numpy computes the sums
	$(RUN) python -m release.changelog --released "$$TAG" > dist/CHANGES.md

.PHONY: publish
publish: release ## Build a release and publish it on GitHub, with `gh`
	gh release create "$$TAG" --verify-tag --title "fedtrain $$TAG" --notes-file dist/CHANGES.md \
		dist/*.whl dist/*.tgz dist/*.cdx.json

.PHONY: publish-wheel
publish-wheel: wheel ## Add this platform's wheel to the release on GitHub, with `gh`
	gh release upload "$$TAG" dist/*.whl

##@ This checkout
.PHONY: shell
shell: ## A shell with the environment of this checkout (python, torchrun, fedtrain)
	$(RUN) $$SHELL

.PHONY: down
down: ## Stop and remove the development cluster; keep its compiled programs and images
	$(PYTHON) -m devcluster down

.PHONY: clean
clean: ## Remove caches, results and .venv of this checkout (not the shared cache)
	rm -f $(KERNEL) $(TESTED_FILE)
	rm -rf .mypy_cache .ruff_cache .pytest_cache .hypothesis .import_linter_cache .venv dist runs site
	find . -name __pycache__ -type d -prune -exec rm -rf {} +
