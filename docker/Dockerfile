# The images of all programs. `docker compose build` makes them; docs/operate/containers.md says more.
#
# docker/build-images replaces the stages `compiled*` with programs that are already built.

# The release of Debian that compiles the shop's programs also runs them, because they need its C library.
ARG DEBIAN=trixie

FROM docker.io/library/rust:1-${DEBIAN} AS compiled-mq
WORKDIR /source
COPY . .
RUN --mount=type=cache,target=/usr/local/cargo/registry,sharing=locked --mount=type=cache,target=/source/target,sharing=locked \
    make -C docker static && install --strip -D --target-directory=/programs target/static/mq && \
    install --directory /empty && install --directory --mode=1777 /skeleton/tmp && \
    install -D --mode=644 /etc/ssl/certs/ca-certificates.crt /skeleton/etc/ssl/certs/ca-certificates.crt

FROM docker.io/library/rust:1-${DEBIAN} AS compiled-shop
WORKDIR /source
COPY . .
RUN --mount=type=cache,target=/usr/local/cargo/registry,sharing=locked --mount=type=cache,target=/source/target,sharing=locked \
    make pages && cargo build --profile dist --workspace --features order-service/mysql,order-service/postgres \
        --bin order-service --bin flash-sale --bin seckill-demo && \
    install --strip -D --target-directory=/programs target/dist/order-service target/dist/flash-sale target/dist/seckill-demo

# The demo's programs have crash points, which its pages need.
FROM docker.io/library/rust:1-${DEBIAN} AS compiled-demo
WORKDIR /source
COPY . .
RUN --mount=type=cache,target=/usr/local/cargo/registry,sharing=locked --mount=type=cache,target=/source/target,sharing=locked \
    make pages && make demo-build && install --strip -D --target-directory=/programs \
        target/debug/mq target/debug/order-service target/debug/flash-sale target/debug/seckill-demo

FROM scratch AS mq
COPY --from=compiled-mq /skeleton/ /
# A new named volume takes over the owner of the directory.
COPY --from=compiled-mq --chown=10001:10001 /empty /var/lib/checkback
COPY docker/broker.conf /etc/checkback/broker.conf
COPY --from=compiled-mq /programs/mq /usr/local/bin/
ENV PATH=/usr/local/bin HOME=/var/lib/checkback
USER 10001:10001
WORKDIR /var/lib/checkback
LABEL org.opencontainers.image.vendor="Checkback" \
      org.opencontainers.image.licenses="Apache-2.0" \
      org.opencontainers.image.title="mq" \
      org.opencontainers.image.description="A message broker with transactional messages, for Apache RocketMQ's clients and tools"
VOLUME /var/lib/checkback
EXPOSE 8081 9876 9886 10909 10911
HEALTHCHECK --interval=5s --timeout=5s --start-period=60s CMD ["mq", "probe", "ready"]
ENTRYPOINT ["mq"]
# The broker listens on all addresses, so it refuses to start until its store has a user, it has a CA, or MQ_INSECURE is true.
CMD ["up", "--config", "/etc/checkback/broker.conf"]

FROM docker.io/library/debian:${DEBIAN}-slim AS demo-servers
RUN apt-get update && apt-get install --yes --no-install-recommends curl nginx redis-server && rm -rf /var/lib/apt/lists

FROM demo-servers AS demo
COPY --from=compiled-demo /programs/ /usr/local/bin/
COPY --chmod=755 docker/start-demo /usr/local/bin/
ENV PATH=/usr/local/bin:/usr/sbin:/usr/bin:/bin HOME=/tmp
USER 10001:10001
WORKDIR /tmp
LABEL org.opencontainers.image.vendor="Checkback" \
      org.opencontainers.image.licenses="Apache-2.0" \
      org.opencontainers.image.title="demo" \
      org.opencontainers.image.description="Checkback's demo: the broker, the shop, and pages that break them"
EXPOSE 8080 9886
HEALTHCHECK --interval=5s --timeout=5s --start-period=60s CMD ["curl", "--fail", "--silent", "--output", "/dev/null", "http://127.0.0.1:8080/demo"]
ENTRYPOINT ["start-demo"]

FROM docker.io/library/debian:${DEBIAN}-slim AS base
# A new named volume takes over the owner of the directory.
RUN ["install", "--directory", "--owner=10001", "--group=10001", "/var/lib/checkback"]
# A service without DATABASE_URL keeps its SQLite database here.
VOLUME /var/lib/checkback
USER 10001:10001
WORKDIR /var/lib/checkback
LABEL org.opencontainers.image.vendor="Checkback" \
      org.opencontainers.image.licenses="Apache-2.0"

FROM base AS order-service
COPY --from=compiled-shop /programs/order-service /usr/local/bin/
# For TLS to the payment gateway.
COPY --from=compiled-shop /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
LABEL org.opencontainers.image.title="order-service" \
      org.opencontainers.image.description="Orders, payments and what follows a payment, in Checkback's reference shop"
HEALTHCHECK --interval=5s --timeout=5s --start-period=60s CMD ["order-service", "ready"]
ENTRYPOINT ["order-service"]
CMD ["--help"]

FROM base AS flash-sale
COPY --from=compiled-shop /programs/flash-sale /usr/local/bin/
LABEL org.opencontainers.image.title="flash-sale" \
      org.opencontainers.image.description="The flash sale of Checkback's reference shop"
HEALTHCHECK --interval=5s --timeout=5s --start-period=60s CMD ["flash-sale", "ready"]
ENTRYPOINT ["flash-sale"]
CMD ["--help"]

# Most of its commands end by themselves, so only the compose file has a health check, for the simulators.
FROM base AS seckill-demo
COPY --from=compiled-shop /programs/seckill-demo /usr/local/bin/
LABEL org.opencontainers.image.title="seckill-demo" \
      org.opencontainers.image.description="Prepares Checkback's reference shop, simulates its third parties and tries its workflows"
ENTRYPOINT ["seckill-demo"]
CMD ["--help"]
