# syntax=docker/dockerfile:1
# The image of Berth: its four programs, statically linked, and their licences. From the root of the repository:
#   docker build --file deploy/image/Dockerfile --tag berth:0.8.0 .
# It runs as a user without rights, and with a read-only root; nodes write to /data only. The image of a release is faster, because it
# comes from `deploy/image/build --pgo`.
#
# Kinds of your own: build your node program the same way, put it into an image as its ENTRYPOINT, and name that image in the chart's
# nodes.image.repository.

# What the programs are put on. `--build-arg BASE=gcr.io/distroless/static-debian12` brings certificates and time zones, for example.
ARG BASE=scratch
# That of rust-toolchain.toml.
ARG RUST=1.100.1

FROM rust:${RUST}-slim-bookworm AS build
SHELL ["/bin/bash", "-o", "pipefail", "-c"]
# For librdkafka and OpenSSL, which berth-connect builds from source. Debian removes old versions, so none is pinned.
# hadolint ignore=DL3008
RUN apt-get update && apt-get install --yes --no-install-recommends g++ make perl && rm -r /var/lib/apt/lists/*
WORKDIR /source
COPY . .
# Naming the target keeps crt-static away from build scripts and procedural macros, which must be linked dynamically. The variable replaces the
# flags of .cargo/config.toml, so it repeats them. berth-connect is built apart, so that the features of its libraries do not reach the others.
ENV RUSTFLAGS="-C target-feature=+crt-static --cfg tokio_unstable"
RUN --mount=type=cache,target=/usr/local/cargo/registry --mount=type=cache,target=/source/target \
    target="$(uname -m)-unknown-linux-gnu" \
    && cargo build --locked --profile dist --target "$target" --package berth-local --package berth-node --package berth-gateway --bins \
    && cargo build --locked --profile dist --target "$target" --package berth-connect --features kafka-static \
    && mkdir -p /image/bin /image/data /image/root \
    && mkdir --mode=1777 /image/root/tmp \
    && for program in berth berth-node berth-gateway berth-connect; do cp "target/$target/dist/$program" /image/bin/ || exit 1; done

# The base is an argument, which names its own tag.
# hadolint ignore=DL3006
FROM ${BASE}
COPY --from=build /image/bin/ /bin/
COPY LICENSE deploy/image/THIRD-PARTY-NOTICES.txt /usr/share/doc/berth/
# Any user may write to /tmp. It is copied as a part of its parent, so that it keeps its mode.
COPY --from=build /image/root/ /
# A new volume that is mounted here takes over the owner.
COPY --from=build --chown=65532:65532 /image/data /data
ENV PATH=/bin
USER 65532:65532
EXPOSE 7400 7490 8080 8090 9083
ENTRYPOINT ["/bin/berth"]
