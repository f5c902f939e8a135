# syntax=docker/dockerfile:1
# The image of a node with this project's kinds. Gateways run Berth's own image.
#   docker build --tag {{name}}-node .
# The build needs the Cargo.lock that `cargo test` writes, and must be able to reach the git URL in Cargo.toml.

FROM rust:{{rust}}-slim-bookworm AS build
WORKDIR /source
COPY . .
RUN --mount=type=cache,target=/usr/local/cargo/registry --mount=type=cache,target=/usr/local/cargo/git \
    --mount=type=cache,target=/source/target \
    cargo build --locked --profile dist --no-default-features --bin {{name}}-node \
    && mkdir -p /image/data \
    && cp target/dist/{{name}}-node /image/

# It has the C library and the certificates of public authorities, and no shell.
FROM gcr.io/distroless/cc-debian12
COPY --from=build /image/{{name}}-node /usr/bin/
# A new volume that is mounted here takes over the owner.
COPY --from=build --chown=65532:65532 /image/data /data
USER 65532:65532
EXPOSE 7400 7490
ENTRYPOINT ["/usr/bin/{{name}}-node"]
