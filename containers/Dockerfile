# Build from the root of the repository: docker build -f containers/Dockerfile -t marigraph .
FROM rust:1.100-bookworm AS build
WORKDIR /source
COPY scripts/setup scripts/
RUN scripts/setup
COPY . .
# A job can take almost 4 GiB of memory.
ARG JOBS=2
# Cargo compares file times, so without `touch` it would take the cached build of a newer checkout for current.
RUN --mount=type=cache,target=/usr/local/cargo/registry,sharing=locked \
    --mount=type=cache,id=marigraph-target,target=/source/target,sharing=locked \
    find . -path ./target -prune -o -type f -exec touch {} + \
    && PATH="$PWD/scripts/path:$PATH" CARGO_PROFILE_RELEASE_DEBUG=false \
        cargo build --release --locked --jobs "$JOBS" -p marigraph \
    && cp target/release/marigraph /usr/local/bin/

FROM debian:bookworm-slim
RUN apt-get update \
    && apt-get install -y --no-install-recommends ca-certificates curl libstdc++6 postgresql-client \
    && rm -rf /var/lib/apt/lists/* \
    && useradd --uid 10001 --user-group --home-dir /var/lib/marigraph marigraph \
    && install -d -o marigraph -g marigraph -m 700 /var/lib/marigraph /etc/marigraph/secrets
COPY --from=build /usr/local/bin/marigraph /source/containers/entrypoint /usr/local/bin/
# The data is in a subdirectory, because the root of a volume may belong to another user.
ENV MARIGRAPH_DATA_DIR=/var/lib/marigraph/data \
    MARIGRAPH_PG_LISTEN=0.0.0.0:5433 \
    MARIGRAPH_HTTP_LISTEN=0.0.0.0:6041
USER 10001
VOLUME /var/lib/marigraph
EXPOSE 5433 6030 6041
HEALTHCHECK --interval=5s --start-period=5m CMD ["entrypoint", "probe"]
ENTRYPOINT ["entrypoint"]
CMD ["serve"]
