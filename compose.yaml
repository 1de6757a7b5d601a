# One broker for development, without replication or authentication: `docker compose up --wait`.
#
#                            HTTP                    Kafka
#   from this machine        http://127.0.0.1:8081   127.0.0.1:9092
#   from other services      http://pubsub:8081      pubsub:19092
#
# PUBSUB_HTTP_PORT and PUBSUB_KAFKA_PORT replace 8081 and 9092. PUBSUB_IMAGE names another image; a missing one is built.
services:
  pubsub:
    image: ${PUBSUB_IMAGE:-pubsub:0.6.0}
    build: .
    # The name has no registry, so a pull could only fetch someone else's image.
    pull_policy: never
    entrypoint: [/pubsub-broker]
    environment:
      VOTERS: "1"
      DISCOVERY_URL: ""
      PUBSUB_DATA_DIR: /data/broker
      BROKER_HTTP_HOST: 0.0.0.0
      BROKER_HTTP_PORT: ${PUBSUB_HTTP_PORT:-8081}
      BROKER_API_BASE: http://127.0.0.1:${PUBSUB_HTTP_PORT:-8081}
      # Kafka clients connect to the address that the broker advertises, so each network needs its own port.
      PUBSUB_KAFKA_PORT: "19092"
      PUBSUB_KAFKA_ADVERTISED: pubsub:19092
      PUBSUB_KAFKA_OUTSIDE_PORT: "9092"
      PUBSUB_KAFKA_OUTSIDE_ADVERTISED: 127.0.0.1:${PUBSUB_KAFKA_PORT:-9092}
    # On loopback only, because the broker authenticates nobody.
    ports:
      - 127.0.0.1:${PUBSUB_HTTP_PORT:-8081}:${PUBSUB_HTTP_PORT:-8081}
      - 127.0.0.1:${PUBSUB_KAFKA_PORT:-9092}:9092
    volumes:
      - data:/data
    # For SQLite's temporary files.
    tmpfs:
      - /tmp
    healthcheck:
      test: [CMD, /pubsub, cluster, status, --brokers, "http://127.0.0.1:${PUBSUB_HTTP_PORT:-8081}"]
      interval: 2s
      timeout: 10s
      retries: 15

volumes:
  data:
