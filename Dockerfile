# The container image: one static binary, its licences, and an empty data directory.
#
#   docker build --tag wrs .
#
# `--build-arg PROFILE=release` compiles faster, and gives a slightly slower server.
# To use a binary that is already built, scripts/build-image replaces the stage `build` with a directory that has the same /out.

FROM docker.io/library/rust:1.100-bookworm AS build
RUN apt-get update && apt-get install --yes --no-install-recommends libcap2-bin
WORKDIR /src
COPY . .
ARG PROFILE=dist
# Later builds reuse the compiled dependencies. Cargo compares only the times of files, and the cache may be from another checkout,
# so the project's own crates are touched.
# With an explicit target, the flag does not apply to build scripts and macros, which cannot be static.
RUN --mount=type=cache,target=/usr/local/cargo/registry,sharing=locked --mount=type=cache,target=/cache,sharing=locked \
    target=$(uname -m)-unknown-linux-gnu \
    && find . -name '*.rs' -exec touch {} + \
    && RUSTFLAGS='-C target-feature=+crt-static' \
        cargo build --profile "$PROFILE" --locked --bin wrs --target "$target" --target-dir /cache \
    && mkdir -p /out/data \
    && cp "/cache/$target/$PROFILE/wrs" /out/wrs
# Podman and older Kubernetes deny port 80 to ordinary users. The capability is permitted but not effective (`+ep`), because a
# container that drops all capabilities could otherwise not start the program. The server raises it when it needs it.
RUN setcap cap_net_bind_service=+p /out/wrs
RUN install -D -m 0644 -t /out/licenses LICENSE-APACHE LICENSE-MIT \
    && install -D -m 0644 -t /out/licenses/third-party third-party/* \
    && dpkg-query --show --showformat 'This build of wrs contains glibc ${source:Version} from Debian, without changes.\n' libc6-dev \
        >/out/licenses/third-party/glibc-source.txt

FROM scratch
COPY --from=build /out/wrs /wrs
COPY --from=build /out/licenses /licenses
# A new volume gets the owner of the directory that it covers.
COPY --from=build --chown=65532:65532 /out/data /data
USER 65532:65532
# With this address, the server starts only with WRS_AUTH_TOKEN or WRS_AUTH=false.
ENV WRS_BIND=:: WRS_API_PORT=80
EXPOSE 80 443 4000
STOPSIGNAL SIGTERM
# Liveness only, because a node that has lost its majority recovers without a restart.
HEALTHCHECK --interval=10s --timeout=5s --start-period=15s --retries=3 CMD ["/wrs", "health", "--live"]
LABEL org.opencontainers.image.title="wrs" \
      org.opencontainers.image.description="A real-time message relay" \
      org.opencontainers.image.licenses="MIT OR Apache-2.0"
ENTRYPOINT ["/wrs"]
