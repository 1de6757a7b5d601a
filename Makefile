# The front door: `make run` starts a local cluster, `make test` runs the Rust tests. `make help` lists the rest.

SHELL := /bin/bash
.DEFAULT_GOAL := help
.PHONY: help run test test-all process simulate sim lint chart kind-test model operator suite chaos fault-matrix bench bench-peers bench-fanout bench-jobs upgrade-test image dist install-test docs-site example kind-up kind-down setup clean

# Shared by all checkouts of a machine, so that a fresh clone builds fast.
export CARGO_TARGET_DIR ?= $(HOME)/.cache/pubsub/target

# `make run RELEASE=1` optimizes fully, which takes longer to build.
RELEASE ?=
# Further arguments of `pubsub local`, e.g. `make run ARGS="--brokers 5"`.
ARGS ?=

# `make sim SEEDS=1000` runs so many seeds, `make sim SEED=42 SCENARIO=ordinary_3` repeats one run.
ifdef SEEDS
export SIM_SEEDS := $(SEEDS)
endif
ifdef SEED
export SIM_SEED := $(SEED)
endif
ifdef FAULTS
export SIM_FAULTS := $(FAULTS)
endif
ifdef SCENARIO
export SIM_SCENARIO := $(SCENARIO)
endif

# `make chaos DURATION=20m SEED=1 SCHEDULE=kill-leader,disk-full-leader`; tests/README.md lists the schedules.
DURATION ?= 20m
TIMES ?= 50
LONG_READERS ?= 2
REPORT ?= target/reports

# All packages each time: with others, or other features, most crates would be compiled once more.
KUBERNETES_TESTS = --workspace --features pubsub-tests/kubernetes

help:
	@awk -F ':.*## ' '/^##@ / { printf "\n%s\n", substr($$0, 5) } /^[a-z-]+:.*## / { printf "  make %-13s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

##@ Every day

run: setup ## Build and start discovery and three brokers on this machine
	@scripts/run.sh "$(or $(RELEASE),0)" $(ARGS)

test: setup ## Check formatting, and run the tests that need only Rust and a C compiler
	@scripts/test.sh

test-all: setup ## Also run the lints, and the tests that need Python, Node, Java and micromamba (EXTRA_ONLY=1: without those of `make test`)
	@scripts/test.sh $(if $(EXTRA_ONLY),extra,all)

process: ## Run the tests that start brokers, most of them simulated (NAME=part of a test's name, SEED=n, PUBSUB_TEST_REAL=1)
	@scripts/test.sh process $(NAME)

simulate: setup ## Search whole brokers for bugs on virtual time (SEED=n, SEEDS=count FIRST=n, MINUTES=m, or PLAN=file; COVERAGE=1)
	@scripts/simulate.sh $(if $(COVERAGE),coverage)

sim: ## Run the simulator of the core (SEEDS=n, or SEED=n SCENARIO=name)
	cargo test --workspace --test sim -- $(if $(SCENARIO),one_seed) --nocapture

lint: ## Check formatting, lints, licenses and docs
	@scripts/test.sh lint

chart: ## Render the chart in all variants and check the output
	@scripts/helm.sh
	cargo test $(KUBERNETES_TESTS) --test chart

kind-test: setup ## Test chart, operator and image on Kubernetes, in a cluster of their own (NAME=part of a test's name, QUICK=1)
	@tests/kind/test.sh $(if $(QUICK),--quick) $(NAME)

##@ More tests

model: ## Check the models of election and replication, and that each weakened rule is refuted
	cargo run --release --quiet -p pubsub-model $(if $(TRACE),-- --trace $(TRACE))

operator: ## Test the operator and the chart against a real Kubernetes API (RESTORE_SEEDS=0..50)
	@scripts/helm.sh
	cargo build --workspace --bins --tests
	cargo test $(KUBERNETES_TESTS) --test operator --test chart -- --include-ignored

sqs-applications: setup ## Run Celery, sqs-consumer, the Go SDK, Spring Cloud AWS and Symfony on SQS queues, through a broker kill, and OpenTofu (NAME=part of a name)
	@scripts/sqs.sh applications "$(NAME)"

suite: setup ## Run one of the other test suites (SUITE=name; without it, lists them)
	@scripts/suite.sh $(SUITE)

chaos: ## Inject faults into clusters of real processes and check the results (DURATION, SEED, SCHEDULE)
	cargo build --workspace --bins
	cargo run -p pubsub-tests --bin pubsub-chaos -- --duration $(DURATION) --seed $(or $(SEED),1) --schedule "$(SCHEDULE)" --times $(TIMES) --long-readers $(LONG_READERS) --report "$(REPORT)"

CHAOS_WITH_CLIENTS = scripts/kafka-clients.sh faults $(CARGO_TARGET_DIR)/debug/pubsub-chaos --seed $(or $(SEED),1) --report "$(REPORT)"

fault-matrix: ## Check service, clients and health during each partial fault of one broker (SHARD=1/6, CELLS=disk-hung,leader.5, SEED)
	cargo build --workspace --bins --test process
	@$(CHAOS_WITH_CLIENTS) matrix --shard $(or $(SHARD),1/1) --cells "$(CELLS)"

##@ Measurements

bench: setup ## Measure a release build on a temporary cluster (NAME=measurement; NAME=help lists them)
	@bench/run.sh $(or $(NAME),rates) $(ARGS)

bench-peers: setup ## Compare with NATS JetStream and Kafka on this machine (ARGS="--rounds 5 --only batches", ARGS="--profile cloud --key-ratios", ARGS="--no-peers --before PROGRAM")
	@bench/scripts/peers.sh $(ARGS)

bench-fanout: setup ## Check capacity, memory, CPU time and failover with many live subscribers, beside NATS (ARGS="--only capacity --http2-streams 100000")
	@bench/scripts/peers.sh --fanout $(ARGS)
	$(if $(ARGS),,@bench/pages/run.sh)

bench-jobs: setup ## Check work queues through the client libraries, beside BullMQ and NATS (ARGS="rates patterns backlogs")
	@bench/jobs/run.sh $(ARGS)

##@ Releases

upgrade-test: ## Upgrade three brokers from the last release under load (QUICK=1: without the ten-minute wait for the feature level, and the clients)
	@released=$$(scripts/released.sh) && PUBSUB_RELEASED_PROGRAM=$$released scripts/test.sh process --ignored of_the_last_release
	@scripts/upgrade-test.sh $(if $(QUICK),--quick)
	$(if $(QUICK),,@scripts/clients.sh compatibility)

image: setup ## Build the container image, and load it into Docker if that is running
	@scripts/image.sh

dist: setup ## Build the release artifacts, with checksums and a software bill of materials (DIST=DIRECTORY)
	@scripts/dist.sh

install-test: setup ## Install the program and both clients from built packages and by git URL, and use them (DIST=BUILT, INSTALL_PROFILE=dev)
	@scripts/install-test.sh

##@ Tools

example: setup ## Run a sample application on a temporary cluster (NAME=orders or notifications)
ifeq ($(NAME),notifications)
	$(if $(PUBSUB_PROGRAM),,cargo build --profile quick -p pubsub-cli)
	@PUBSUB_PROGRAM=$(or $(PUBSUB_PROGRAM),$(CARGO_TARGET_DIR)/quick/pubsub) examples/notifications/run.sh
else
	@scripts/examples.sh run
endif

docs-site: ## Build the manual as a site with search, in target/site (SITE=DIRECTORY)
	@scripts/docs-site.py $(or $(SITE),target/site)

kind-up: ## Start a Kubernetes cluster in Docker (kind) with the image loaded; the first time it is built from source
	@tests/kind/cluster.sh up
	@scripts/image.sh
	@tests/kind/cluster.sh load

kind-down: ## Remove the Kubernetes cluster
	@tests/kind/cluster.sh down

setup: ## Check for (or install) the compiler, linker and Rust components
	@scripts/setup.sh

clean: ## Remove the build directory
	cargo clean
