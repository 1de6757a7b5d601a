# Builds the image on any host that has Docker: `docker build -t pubsub .`
# On Linux, `make image` builds one with the same contents without pulling anything.
ARG RUST_VERSION=1.100

FROM rust:${RUST_VERSION}-bookworm AS build
WORKDIR /source
COPY . .
# The C library is linked statically. Naming the target keeps that flag away from build scripts and procedural macros.
RUN triple="$(uname -m)-unknown-linux-gnu" \
    && RUSTFLAGS="-C target-feature=+crt-static" \
        cargo build --locked --profile dist --target "$triple" -p pubsub-cli --features operator \
    && mkdir -p /image/etc /empty \
    && install -m 755 "target/$triple/dist/pubsub" /image/pubsub \
    && install -m 644 LICENSE /image/LICENSE
# The program behaves according to the name that it is called by.
# Without nsswitch.conf, the C library would ask the name server for names that /etc/hosts holds.
RUN for name in broker discovery operator; do ln -s pubsub "/image/pubsub-$name"; done \
    && echo 'hosts: files dns' >/image/etc/nsswitch.conf
# The public certificate authorities, for object storage and OIDC issuers.
RUN install -D -m 644 /etc/ssl/certs/ca-certificates.crt /image/etc/ssl/certs/ca-certificates.crt

FROM scratch
LABEL org.opencontainers.image.title="pubsub" \
    org.opencontainers.image.version="0.6.0" \
    org.opencontainers.image.licenses="Apache-2.0"
COPY --from=build /image/ /
# A new Docker volume takes the owner of the directory that it is mounted on.
COPY --from=build --chown=65532:65532 /empty /data
USER 65532:65532
ENV PATH=/
ENTRYPOINT ["/pubsub"]
