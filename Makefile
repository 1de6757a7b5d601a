# The front door: `make run` starts a local cluster, `make test` runs the Rust tests. `make help` lists the rest.

SHELL := /bin/bash
.DEFAULT_GOAL := help
.PHONY: help operator clients kafka kafka-differential kafka-record kafka-applications kafka-chaos kafka-clients kafka-suite acceptance redrive-test growth-test upgrade-test client-compatibility console example example-notifications examples-test fuzz run setup test test-all check-macos lint fmt docs unit sim simulate simulate-coverage model process chart helm damage chaos fault-matrix mirror-faults soak-busy-cpu soak-slow-syncs bench bench-peers bench-fanout bench-soak bench-mirror bench-dedup readers idle-partitions catch-up noisy-tenant slow-readers transactional-ids storage-scale key-lookup image dist install-test kind-up kind-test kind-sequence kind-down clean

# Shared by all checkouts of a machine, so that a fresh clone builds fast.
export CARGO_TARGET_DIR ?= $(HOME)/.cache/pubsub/target

# `make run RELEASE=1` optimizes fully, which takes longer to build. `make acceptance` does so unless RELEASE is 0.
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
	@awk -F ':.*## ' '/^##@ / { printf "\n%s\n", substr($$0, 5) } /^[a-z-]+:.*## / { printf "  make %-21s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

##@ Every day

run: setup ## Build and start discovery and three brokers on this machine
	@scripts/run.sh "$(or $(RELEASE),0)" $(ARGS)

test: setup ## Check formatting, and run the tests that need only Rust and a C compiler
	@scripts/test.sh

test-all: setup ## Also run the lints, and the tests that need Python, Node, Java and micromamba (EXTRA_ONLY=1: without those of `make test`)
	@scripts/test.sh $(if $(EXTRA_ONLY),extra,all)

unit: ## Run unit, property and tidy tests
	cargo test --workspace --lib --bins
	cargo test --workspace --test tidy

process: ## Run the tests that start brokers, most of them simulated (NAME=part of a test's name, SEED=n, PUBSUB_TEST_REAL=1)
	@scripts/test.sh process $(NAME)

simulate: setup ## Search whole brokers for bugs on virtual time (SEED=n, SEEDS=count FIRST=n, MINUTES=m, or PLAN=file)
	@scripts/simulate.sh

sim: ## Run the simulator of the core (SEEDS=n, or SEED=n SCENARIO=name)
	cargo test --workspace --test sim -- $(if $(SCENARIO),one_seed) --nocapture

fmt: ## Format the code
	cargo fmt --all

lint: ## Check formatting, lints, licenses and docs
	@scripts/test.sh lint

chart: helm ## Render the chart in all variants and check the output
	cargo test $(KUBERNETES_TESTS) --test chart

kind-test: setup ## Test chart, operator and image on Kubernetes, in a cluster of their own (NAME=part of a test's name, QUICK=1)
	@tests/kind/test.sh $(if $(QUICK),--quick) $(NAME)

##@ More tests

model: ## Check the models of election and replication, and that each weakened rule is refuted
	cargo run --release --quiet -p pubsub-model $(if $(TRACE),-- --trace $(TRACE))

simulate-coverage: setup ## Like simulate, and report which lines of the broker were reached
	@scripts/simulate.sh coverage

operator: helm ## Test the operator and the chart against a real Kubernetes API (RESTORE_SEEDS=0..50)
	cargo build --workspace --bins --tests
	cargo test $(KUBERNETES_TESTS) --test operator --test chart -- --include-ignored

clients: ## Install the Python and the JavaScript client, and test them, and Kafka clients, against real brokers
	@scripts/clients.sh

kind-sequence: setup ## Change and disturb managed brokers on Kubernetes in a seeded order, under load (SEED=1, STEPS=30, TOOL=helm or kubectl)
	@SEED=$(SEED) STEPS=$(STEPS) tests/kind/test.sh --quick sequence::$(TOOL)

examples-test: ## Test the examples and `pubsub work --post` against real brokers
	@scripts/examples.sh

console: ## Check the console's types, and test it in a real browser
	@scripts/console.sh

fuzz: setup ## Check a temporary cluster's responses against its OpenAPI description (EXAMPLES=n per route, SEED=n)
	@SEED=$(or $(SEED),1) EXAMPLES=$(or $(EXAMPLES),50) scripts/fuzz.sh

redrive-test: ## Redrive 100,000 dead letters
	cargo build --workspace --bins --tests
	cargo test --workspace --test process redrive:: -- --ignored

growth-test: ## Grow a cluster from one broker to three, and kill the first
	cargo build --workspace --bins --tests
	cargo test --workspace --test process a_grown_cluster_survives -- --ignored

slow-readers: ## Check a broker's memory with 4,000 slow readers of each kind
	cargo build --workspace --bins --tests
	cargo test --workspace --test process four_thousand_slow_readers -- --ignored --nocapture

transactional-ids: ## Check the brokers' memory with a million one-time transactional ids, release build (PUBSUB_PROGRAM=FILE)
	$(if $(PUBSUB_PROGRAM),,cargo build --release -p pubsub-cli)
	cargo build --workspace --bins --tests
	PUBSUB_PROGRAM=$(abspath $(or $(PUBSUB_PROGRAM),$(CARGO_TARGET_DIR)/release/pubsub)) cargo test --workspace --test process a_million_one_time_ids -- --ignored --nocapture

check-macos: ## Type-check the program for Apple silicon, on Linux
	@scripts/check-macos.sh

##@ Kafka compatibility

kafka: kafka-differential kafka-applications kafka-clients kafka-suite ## Run all tests of Kafka compatibility

kafka-differential: ## Compare what Kafka clients observe with Apache Kafka's recorded results (NAME=regular expression)
	@scripts/kafka-compatibility.sh differential '$(NAME)'

kafka-record: ## Record Apache Kafka's results for kafka-differential (NAME=regular expression)
	@scripts/kafka-compatibility.sh record '$(NAME)'

kafka-applications: ## Run Kafka's tools, Streams, Connect, MirrorMaker 2, Flink, Debezium and Spark against real brokers (NAME=part of a test's name)
	@scripts/kafka-compatibility.sh applications '$(NAME)'

kafka-chaos: ## Check the history of Kafka transactions while producers and brokers fail (DURATION, SEED)
	@CHAOS_DURATION=$(DURATION) CHAOS_SEED=$(SEED) scripts/kafka-compatibility.sh chaos

kafka-clients: ## Test all Kafka clients, in five languages, against real brokers
	@scripts/kafka-clients.sh

kafka-suite: ## Run the test suite of a Kafka client (franz-go), and compare with tests/kafka/suite.txt (NAME=regular expression)
	@scripts/kafka-clients.sh suite '$(NAME)'

##@ Faults

damage: ## Damage the files of a store and of real clusters (STORE_SEEDS=0..700, CLUSTER_SEEDS=0..50)
	PUBSUB_TEST_DAMAGE_SEEDS=$(or $(STORE_SEEDS),0..700) cargo test --workspace --lib damage_is_detected_or_harmless -- --nocapture
	cargo build --workspace --bins --test process
	PUBSUB_TEST_DAMAGE_SEEDS=$(or $(CLUSTER_SEEDS),0..50) cargo test --workspace --test process damage::sweep -- --nocapture

chaos: ## Inject faults into clusters of real processes and check the results (DURATION, SEED, SCHEDULE)
	cargo build --workspace --bins
	cargo run -p pubsub-tests --bin pubsub-chaos -- --duration $(DURATION) --seed $(or $(SEED),1) --schedule "$(SCHEDULE)" --times $(TIMES) --long-readers $(LONG_READERS) --report "$(REPORT)"

CHAOS_WITH_CLIENTS = scripts/kafka-clients.sh faults $(CARGO_TARGET_DIR)/debug/pubsub-chaos --seed $(or $(SEED),1) --report "$(REPORT)"

fault-matrix: ## Check service, clients and health during each partial fault of one broker (SHARD=1/6, CELLS=disk-hung,leader.5, SEED)
	cargo build --workspace --bins --test process
	@$(CHAOS_WITH_CLIENTS) matrix --shard $(or $(SHARD),1/1) --cells "$(CELLS)"

mirror-faults: ## Mirror and promote while a broker of each cluster is stopped, cut off or killed
	cargo build --workspace --bins --test process
	cargo test --workspace --test process -- --ignored mirror::partial_faults:: mirror::promotion_kills::

soak-busy-cpu: ## Publish for ten minutes beside eight busy loops (SOAK=10m)
	cargo build --workspace --bins
	@$(CHAOS_WITH_CLIENTS) --duration $(or $(SOAK),10m) soak busy-cpu

soak-slow-syncs: ## Publish for ten minutes while every sync takes 300 ms (SOAK=10m)
	cargo build --workspace --bins
	@$(CHAOS_WITH_CLIENTS) --duration $(or $(SOAK),10m) soak slow-syncs

##@ Measurements

bench: setup ## Measure publish and read rates on a temporary cluster, release build
	@scripts/bench.sh

bench-peers: setup ## Compare with NATS JetStream and Kafka on this machine (ARGS="--rounds 5 --only batches", ARGS="--profile cloud --key-ratios", ARGS="--no-peers --before PROGRAM")
	@scripts/bench-peers.sh $(ARGS)

bench-fanout: setup ## Check capacity, memory, CPU time and failover with many live subscribers, beside NATS (ARGS="--only capacity --http2-streams 100000")
	@scripts/bench-peers.sh --fanout $(ARGS)

bench-soak: setup ## Check that throughput, p99, memory and disk use stay level at 70 % of the top rate (MINUTES=30, ARGS="--profile cloud")
	@scripts/bench-peers.sh --no-peers --soak-minutes $(or $(MINUTES),30) $(ARGS)

bench-mirror: setup ## Check a mirror's lag and memory at 10 MB/s over a 50 ms round trip (ARGS="--brokers 3 --seconds 60", PUBSUB_PROGRAM=FILE)
	$(if $(PUBSUB_PROGRAM),,cargo build --release -p pubsub-cli)
	@PUBSUB_PROGRAM=$(or $(PUBSUB_PROGRAM),$(CARGO_TARGET_DIR)/release/pubsub) scripts/bench-mirror.py $(ARGS)

bench-dedup: ## Measure what idempotency keys cost 64 publishers, release build (ROUNDS=5, SECONDS_EACH=2, PUBSUB_PROGRAM=FILE)
	@scripts/bench-dedup.sh

storage-scale: setup ## Check startup, memory, deletion, retention, sizing and migration with much data (ARGS=checks, GIGABYTES=n, PUBSUB_PROGRAM=FILE)
	$(if $(PUBSUB_PROGRAM),,cargo build --release -p pubsub-cli)
	@PUBSUB_PROGRAM=$(or $(PUBSUB_PROGRAM),$(CARGO_TARGET_DIR)/release/pubsub) scripts/storage-scale.py $(ARGS)

key-lookup: setup ## Check that a lookup among 5 million keys takes at most twice as long as among 50,000, in 256 MiB (KEYS=n, PUBSUB_PROGRAM=FILE)
	$(if $(PUBSUB_PROGRAM),,cargo build --release -p pubsub-cli)
	@PUBSUB_PROGRAM=$(or $(PUBSUB_PROGRAM),$(CARGO_TARGET_DIR)/release/pubsub) scripts/key-lookup.py

readers: setup ## Measure what many waiting readers cost publishers, release build (READERS=200, SECONDS_EACH=60)
	@scripts/readers.sh

idle-partitions: ## Measure what idle partitions cost, release build (PARTITIONS=30000, SECONDS_EACH=10, PUBSUB_PROGRAM=FILE)
	@scripts/replication.sh idle

catch-up: ## Measure what a broker that catches up costs publishers, release build (SECONDS_EACH=10, PUBSUB_PROGRAM=FILE)
	@scripts/replication.sh catch-up

noisy-tenant: ## Check that a tenant at ten times its quota at most doubles another's publish p99 (ARGS="--rounds 5", PUBSUB_PROGRAM=FILE)
	cargo build --release -p pubsub-cli -p pubsub-tests $(if $(PUBSUB_PROGRAM),,--bin pubsub) --bin pubsub-noisy-tenant
	$(CARGO_TARGET_DIR)/release/pubsub-noisy-tenant --program $(or $(PUBSUB_PROGRAM),$(CARGO_TARGET_DIR)/release/pubsub) $(ARGS)

##@ Releases

upgrade-test: ## Upgrade three brokers from the last release under load (QUICK=1: without the ten-minute wait for the feature level, and the clients)
	@scripts/upgrade-test.sh $(if $(QUICK),--quick)
	$(if $(QUICK),,@scripts/clients.sh compatibility)

client-compatibility: ## Test the Python and JavaScript clients of the last release against these brokers, and the reverse
	@scripts/clients.sh compatibility

acceptance: ## Take a million Kafka records through a failover, a consumer restart and a backup (RECORDS=n, PUBSUB_PROGRAM=FILE)
	@RELEASE=$(or $(RELEASE),1) scripts/kafka-clients.sh acceptance

image: setup ## Build the container image, and load it into Docker if that is running
	@scripts/image.sh

dist: setup ## Build the release artifacts, with checksums and a software bill of materials (DIST=DIRECTORY)
	@scripts/dist.sh

install-test: setup ## Install the program and both clients from built packages and by git URL, and use them (DIST=BUILT, INSTALL_PROFILE=dev)
	@scripts/install-test.sh

##@ Tools

example: setup ## Run the order pipeline of examples/orders on a temporary cluster
	@scripts/examples.sh run

example-notifications: setup ## Run the web application of examples/notifications on a temporary cluster
	$(if $(PUBSUB_PROGRAM),,cargo build --profile quick -p pubsub-cli)
	@PUBSUB_PROGRAM=$(or $(PUBSUB_PROGRAM),$(CARGO_TARGET_DIR)/quick/pubsub) examples/notifications/run.sh

docs: ## Build the API documentation
	cargo doc --workspace --no-deps

kind-up: ## Start a Kubernetes cluster in Docker (kind) with the image loaded; the first time it is built from source
	@tests/kind/cluster.sh up
	@scripts/image.sh
	@tests/kind/cluster.sh load

kind-down: ## Remove the Kubernetes cluster
	@tests/kind/cluster.sh down

helm: ## Check for (or build) helm, which the chart's tests call
	@scripts/helm.sh

setup: ## Check for (or install) the compiler, linker and Rust components
	@scripts/setup.sh

clean: ## Remove the build directory
	cargo clean
