# syntax=docker/dockerfile:1
# One image, both binaries: /millrace (the entry point) and /millrace-operator.
#
#   docker build -t millrace:0.5.0 .                                       compiles
#   docker build --build-arg PROFILE=dev -t millrace:0.5.0 .               compiles sooner: a debug build, to try it
#   docker buildx build --platform linux/amd64,linux/arm64 …               for both, compiled on this machine's own
#   docker build --build-arg PREBUILT=dist -t millrace:0.5.0 .             packs dist/millrace and dist/millrace-operator,
#                                                                          static binaries for the platform asked for, and
#                                                                          dist/LICENSES.txt (cargo xtask licences)
#
# Where there is no Docker, `cargo xtask image` packs the same binaries by tests/kube/testbed/mkimage, with the
# ENV and USER of the last stage here.
ARG PREBUILT=
ARG SOURCE=${PREBUILT:+prebuilt}

FROM scratch AS prebuilt
ARG PREBUILT
COPY --chmod=755 ${PREBUILT}/millrace ${PREBUILT}/millrace-operator ${PREBUILT}/LICENSES.txt* /

FROM --platform=$BUILDPLATFORM rust:1.100.1-bookworm AS compiled
ARG TARGETARCH
WORKDIR /src
# No here-documents in this file: Debian's buildah does not read them.
RUN set -eu; \
    case $TARGETARCH in \
      amd64) gnu=x86_64-linux-gnu cross=x86-64-linux-gnu rust=x86_64-unknown-linux-gnu;; \
      arm64) gnu=aarch64-linux-gnu cross=aarch64-linux-gnu rust=aarch64-unknown-linux-gnu;; \
      *) echo "no build for $TARGETARCH" >&2; exit 1;; \
    esac; \
    if [ "$(dpkg --print-architecture)" != "$TARGETARCH" ]; then \
      apt-get update -qq; \
      apt-get install -y -qq --no-install-recommends "gcc-$cross" "libc6-dev-$TARGETARCH-cross" >/dev/null; \
      rm -rf /var/lib/apt/lists/*; \
    fi; \
    upper=$(echo "$rust" | tr a-z- A-Z_) lower=$(echo "$rust" | tr - _); \
    echo "export CARGO_BUILD_TARGET=$rust CARGO_TARGET_${upper}_LINKER=$gnu-gcc CC_$lower=$gnu-gcc AR_$lower=$gnu-ar" >/etc/build.env
COPY rust-toolchain.toml ./
RUN . /etc/build.env && rustup target add "$CARGO_BUILD_TARGET"
COPY . .
ARG PROFILE=dist
# xtask runs here, whatever the image is built for. .cargo/config.toml links glibc statically: what it makes runs in
# an empty image.
RUN --mount=type=cache,target=/usr/local/cargo/registry,sharing=locked \
    --mount=type=cache,target=/src/target,id=millrace-target-$TARGETARCH \
    set -eu; \
    mkdir /out; \
    export CARGO_INCREMENTAL=0; \
    target=$(. /etc/build.env && echo "$CARGO_BUILD_TARGET"); \
    cargo run --locked --quiet --package millrace-xtask -- licences --target "$target" /out/LICENSES.txt; \
    . /etc/build.env; \
    cargo build --locked --profile "$PROFILE" --config profile.dev.strip=true --package millrace --package millrace-operator; \
    built=target/$target/$PROFILE; \
    [ "$PROFILE" != dev ] || built=target/$target/debug; \
    cp "$built/millrace" "$built/millrace-operator" /out/

FROM scratch AS compiled-binaries
COPY --from=compiled /out/ /

FROM ${SOURCE:-compiled-binaries} AS binaries

# The public CAs, with which brokers verify the bucket of their backups.
FROM --platform=$BUILDPLATFORM alpine:3.22 AS certificates
RUN mkdir -p /writable/data /writable/tmp

FROM scratch
LABEL org.opencontainers.image.title="millrace" \
      org.opencontainers.image.description="Message broker and its Kubernetes operator" \
      org.opencontainers.image.licenses="Apache-2.0" \
      org.opencontainers.image.version="0.5.0"
COPY --from=binaries /millrace /millrace-operator /LICENSES.txt* /
COPY --from=certificates /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
# A new volume at /data gets this owner. `serve --dev` without --data-dir uses /tmp.
COPY --from=certificates --chown=65532:65532 /writable/ /
# Large bodies go back to the system when they are freed: docs/internals/memory.md
ENV MALLOC_MMAP_THRESHOLD_=131072
USER 65532:65532
EXPOSE 7070 7072
ENTRYPOINT ["/millrace"]
