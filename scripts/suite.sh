#!/usr/bin/env bash
# make suite SUITE=NAME
#
#   clients               The Python, JavaScript and Kafka clients against real brokers
#   client-compatibility  Released Python and JavaScript clients against these brokers, and the reverse
#   console               The console's types, and the console in a real browser
#   sqs                   The SQS API through boto3, beside moto
#   guides                The programs of the guides: Django, an outbox, Spring Boot and Go (NAME=part of a name)
#   examples              The examples and `pubsub work --post`
#   generated-clients     Go and TypeScript clients that are generated from the OpenAPI description
#   azure                 Backups in Azurite, the emulator of Azure Blob Storage
#   gcs                   Backups in fake-gcs-server, an emulator of Google Cloud Storage
#   kind-sequence         Changes and faults of managed brokers in a seeded order (SEED=1, STEPS=30, TOOL=helm or kubectl)
#   fuzz                  Responses against the OpenAPI description (EXAMPLES=n per route, SEED=n)
#   macos                 A type check of the program for Apple silicon, on Linux
#
#   kafka                 The next four suites
#   kafka-differential    What Kafka clients observe, beside Apache Kafka's recorded results (NAME=regular expression)
#   kafka-applications    Kafka's tools, Streams, Connect, MirrorMaker 2, Flink, Debezium and Spark (NAME=part of a name)
#   kafka-clients         Kafka clients in five languages
#   kafka-suite           The tests of franz-go, beside tests/kafka/suite.txt (NAME=regular expression)
#   kafka-record          Records Apache Kafka's results for kafka-differential (NAME=regular expression)
#   kafka-chaos           The history of transactions while producers and brokers fail (DURATION=20m, SEED)
#   acceptance            A million Kafka records through a failover, a consumer restart and a backup (RECORDS=n)
#
#   damage                Damaged files of a store and of real clusters (STORE_SEEDS=0..700, CLUSTER_SEEDS=0..50)
#   mirror-faults         Mirroring and promotion while a broker of each cluster is stopped, cut off or killed
#   soak-busy-cpu         Publishes beside eight busy loops (SOAK=10m)
#   soak-slow-syncs       Publishes while every sync takes 300 ms (SOAK=10m)
#   growth                A cluster grows from one broker to three, and loses the first
#   redrive               100,000 dead letters
#   slow-readers          A broker's memory with 4,000 slow readers of each kind
#   transactional-ids     The brokers' memory with a million one-time transactional ids (PUBSUB_PROGRAM=FILE)
set -euo pipefail

cd "$(dirname "$0")/.."
# shellcheck source=cluster.sh
source scripts/cluster.sh

process_tests() {
    cargo build --workspace --bins --test process
    cargo test --workspace --test process -- --nocapture "$@"
}

suite=${1:-}
case $suite in
clients | console | sqs | examples | generated-clients) "scripts/$suite.sh" ;;
guides) scripts/guides.sh "${NAME:-}" ;;
azure | gcs) scripts/stores.sh "$suite" ;;
client-compatibility) scripts/clients.sh compatibility ;;
kind-sequence) tests/kind/test.sh --quick "sequence::${TOOL:-}" ;;
fuzz) SEED=${SEED:-1} EXAMPLES=${EXAMPLES:-50} scripts/fuzz.sh ;;
macos) scripts/check-macos.sh ;;

kafka) for part in differential applications clients suite; do scripts/suite.sh "kafka-$part"; done ;;
kafka-differential | kafka-applications | kafka-record) scripts/kafka-compatibility.sh "${suite#kafka-}" "${NAME:-}" ;;
kafka-clients) scripts/kafka-clients.sh ;;
kafka-suite) scripts/kafka-clients.sh suite "${NAME:-}" ;;
kafka-chaos) CHAOS_DURATION=${DURATION:-20m} CHAOS_SEED=${SEED:-} scripts/kafka-compatibility.sh chaos ;;
acceptance) RELEASE=${RELEASE:-1} scripts/kafka-clients.sh acceptance ;;

damage)
    PUBSUB_TEST_DAMAGE_SEEDS=${STORE_SEEDS:-0..700} cargo test --workspace --lib damage_is_detected_or_harmless -- --nocapture
    PUBSUB_TEST_DAMAGE_SEEDS=${CLUSTER_SEEDS:-0..50} process_tests damage::sweep
    ;;
mirror-faults) process_tests --ignored mirror::partial_faults:: mirror::promotion_kills:: ;;
soak-busy-cpu | soak-slow-syncs)
    cargo build --workspace --bins
    scripts/kafka-clients.sh faults "${CARGO_TARGET_DIR:-$PWD/target}/debug/pubsub-chaos" --seed "${SEED:-1}" \
        --report "${REPORT:-target/reports}" --duration "${SOAK:-10m}" soak "${suite#soak-}"
    ;;
growth) process_tests --ignored a_grown_cluster_survives ;;
redrive) process_tests --ignored redrive:: ;;
slow-readers) process_tests --ignored four_thousand_slow_readers ;;
transactional-ids)
    program=$(release_program)
    PUBSUB_PROGRAM=$(realpath "$program") process_tests --ignored a_million_one_time_ids
    ;;
*) sed -n '2,/^set/s/^# \{0,1\}//p' scripts/suite.sh >&2 && exit 2 ;;
esac
