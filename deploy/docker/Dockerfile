# syntax=docker/dockerfile:1
# The `windlass` binary in a small image: built in one stage, copied into another that has no compiler.
#
#   docker build -f deploy/docker/Dockerfile -t windlass .        # from the root of the repository
#
# Podman leaves the health check out unless it is told to write images in Docker's format.
#
# Without arguments it is a server whose doors listen on all addresses of the container. It refuses to start before it has an access
# token: give it --admin-token-file (docs/security.md).

ARG RUST_VERSION=1.89
ARG DEBIAN=bookworm

FROM rust:${RUST_VERSION}-${DEBIAN} AS build
WORKDIR /src
COPY . .
# What is downloaded and compiled stays in the builder's caches and never gets into a layer, so the binary is copied out in the same step.
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/src/target \
    cargo build --release --locked --package windlass-scheduler --bin windlass \
 && cp target/release/windlass /windlass

FROM debian:${DEBIAN}-slim
# Authorities for the certificates of databases and of other servers, and the rules of time zones. Nothing else is needed beside what the
# image has.
RUN apt-get update \
 && apt-get install -y --no-install-recommends ca-certificates tzdata \
 && rm -rf /var/lib/apt/lists/* \
 && install -d -o 10001 -g 10001 -m 0700 /var/lib/windlass
COPY --from=build /windlass /usr/local/bin/windlass

# A number and not a name: a cluster that refuses root looks at the number.
USER 10001:10001
# Loopback would be the container's own. Everything else stays as docs/configuration.md has it.
ENV WINDLASS_DATA_DIR=/var/lib/windlass \
    WINDLASS_HTTP=0.0.0.0:7420 \
    WINDLASS_NATIVE=0.0.0.0:7421 \
    WINDLASS_FAKTORY=0.0.0.0:7419 \
    WINDLASS_GOSSIP=0.0.0.0:7422
EXPOSE 7419 7420 7421 7422/udp
# Matters to the embedded store alone; with PostgreSQL the directory stays empty.
VOLUME /var/lib/windlass
# Alive, not ready: a node whose database goes away must not be restarted for it. The image has no HTTP client, so bash asks. With
# TLS the port does not answer this, and a standby would pass it on to the owner: then switch the check off (`docker run --no-healthcheck`).
HEALTHCHECK --interval=10s --timeout=3s --start-period=60s --retries=6 \
    CMD ["bash", "-c", "exec 3<>/dev/tcp/127.0.0.1/7420 && printf 'GET /healthz HTTP/1.0\\r\\n\\r\\n' >&3 && head -n 1 <&3 | grep -q ' 200 '"]
# SIGTERM stops it in order; give that 60 seconds.
ENTRYPOINT ["windlass"]
CMD ["server"]
