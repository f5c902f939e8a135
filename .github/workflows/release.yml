# Builds the archives, packages, images and chart of a release. For a pushed tag, it also pushes the image and drafts a GitHub release.
# Nothing goes to PyPI or npm. When it is started by hand, it publishes nothing. CONTRIBUTING.md has the whole procedure.
name: Release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    # Naming the shell turns on pipefail.
    shell: bash

jobs:
  version:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    outputs:
      version: ${{ steps.read.outputs.version }}
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - name: Check that the tag, the chart and the changelog match Cargo.toml
        id: read
        run: |
          version=$(.ci/version.py)
          if [[ $GITHUB_REF_TYPE == tag && ($GITHUB_REF_NAME != "v$version" || $version == *-dev) ]]; then
            echo "::error::The tag is $GITHUB_REF_NAME, and the version is $version. They must agree, and must not end with -dev."
            exit 1
          fi
          echo "version=$version" >> "$GITHUB_OUTPUT"

  ci:
    needs: version
    uses: ./.github/workflows/ci.yml

  suites:
    needs: version
    uses: ./.github/workflows/nightly.yml
    with:
      occasion: release

  build:
    needs: version
    strategy:
      matrix:
        include:
          - { runner: ubuntu-24.04, architecture: x86_64 }
          - { runner: ubuntu-24.04-arm, architecture: aarch64 }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 180
    env:
      VERSION: ${{ needs.version.outputs.version }}
      ARCHITECTURE: ${{ matrix.architecture }}
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - uses: actions/setup-node@v6
        with:
          node-version: "26"
      - run: rustup toolchain install
      # It installs the Clang that gives QuickJS a profile.
      - uses: mamba-org/setup-micromamba@v2
      - name: Train and build the archive, and pack an image of the same programs
        run: |
          mkdir out
          deploy/image/build archive --profile dist --pgo --out "out/berth-$VERSION-linux-$ARCHITECTURE.tar.gz"
          deploy/image/pgo.py check --scripts target/pgo/berth.profdata "target/$(rustc --print host-tuple)/dist/berth-node"
          tar --extract --file out/berth-*.tar.gz
          deploy/image/build image --programs "berth-$VERSION-linux-$ARCHITECTURE" --name "berth:$VERSION-$ARCHITECTURE" \
            --out "out/image-$ARCHITECTURE.tar"
      - name: Run the API's examples against the archive's program
        run: shared/manual/check examples shared/manual/reference/rest-examples.md --programs "berth-$VERSION-linux-$ARCHITECTURE"
      - name: Check that the image starts
        run: |
          docker load --input "out/image-$ARCHITECTURE.tar"
          docker run --rm "berth:$VERSION-$ARCHITECTURE" --version
          docker run --rm --entrypoint /bin/berth-connect "berth:$VERSION-$ARCHITECTURE" --version
      - name: Pack the archive's berth for pip and npm, and try both
        run: |
          for what in wheel npm; do deploy/image/build "$what" --programs "berth-$VERSION-linux-$ARCHITECTURE" --out out; done
          deploy/image/try_packages.py out
      - name: Write an SBOM of each program
        if: matrix.architecture == 'x86_64'
        run: |
          loadtests/run --install notices
          deploy/image/libraries.py sbom out
      - name: Package the chart and the clients
        if: matrix.architecture == 'x86_64'
        run: |
          helm package deploy/chart --destination out
          npm pack ./shared/typescript --pack-destination out
          python3 -m pip wheel --no-deps --wheel-dir out ./shared/python
          git archive --prefix berth-go/ --output "out/berth-go-$VERSION.tar.gz" HEAD:shared/go
      - name: Leave the launcher to the job for x86-64
        if: matrix.architecture != 'x86_64'
        run: rm "out/berth-cli-$VERSION.tgz"
      - uses: actions/upload-artifact@v6
        with:
          name: release-${{ matrix.architecture }}
          path: out
          overwrite: true
          if-no-files-found: error

  # Only berth, for development, so it needs no training.
  macos:
    needs: version
    strategy:
      matrix:
        include:
          - { runner: macos-15, architecture: aarch64 }
          - { runner: macos-15-intel, architecture: x86_64 }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 180
    env:
      VERSION: ${{ needs.version.outputs.version }}
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - uses: actions/setup-node@v6
        with:
          node-version: "26"
      - run: rustup toolchain install
      - run: .ci/macos dist out
      - name: Leave the launcher to the job for Linux
        run: rm "out/berth-cli-$VERSION.tgz"
      - uses: actions/upload-artifact@v6
        with:
          name: release-macos-${{ matrix.architecture }}
          path: out
          overwrite: true
          if-no-files-found: error

  publish:
    if: github.event_name == 'push'
    needs: [version, ci, suites, build, macos]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
      packages: write
    env:
      VERSION: ${{ needs.version.outputs.version }}
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v7
        with:
          pattern: release-*
          merge-multiple: true
          path: out
      - name: Push one image for both architectures
        run: |
          image="ghcr.io/${GITHUB_REPOSITORY,,}:$VERSION"
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<< "$GH_TOKEN"
          for architecture in x86_64 aarch64; do
            docker load --input "out/image-$architecture.tar"
            docker tag "berth:$VERSION-$architecture" "$image-$architecture"
            docker push "$image-$architecture"
          done
          docker buildx imagetools create --tag "$image" "$image-x86_64" "$image-aarch64"
      - name: Draft the release
        run: |
          (cd out && sha256sum berth[-_]* > SHA256SUMS)
          # The notes are this version's section of the changelog, with its relative links made absolute.
          awk -v heading="## [$VERSION]" '/^## / { inside = index($0, heading) == 1; next } inside' CHANGELOG.md |
            sed -E "s|\]\(([^):]+)\)|]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/\1)|g" > notes.md
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --title "Berth $VERSION" --notes-file notes.md out/berth[-_]* out/SHA256SUMS
