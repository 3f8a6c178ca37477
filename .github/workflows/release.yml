name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

env:
  # A test or check that lacks a tool or a right fails.
  MINIMQ_NO_SKIPS: "1"

jobs:
  tests:
    uses: ./.github/workflows/ci.yml

  build:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Compare the tag with the version
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - name: Install the tools
        run: |
          rust=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
          rustup toolchain install --profile minimal --target wasm32-unknown-unknown "$rust"
          rustup default "$rust"
          python3 -m venv "$RUNNER_TEMP/zig"
          "$RUNNER_TEMP/zig/bin/pip" install -r packaging/archive/requirements.txt
          echo "$RUNNER_TEMP/zig/bin" >>"$GITHUB_PATH"
          sudo apt-get update
          sudo apt-get install -y qemu-user-static
      - name: Build the archives
        run: packaging/archive/build --profile dist amd64 arm64
      - name: Run the programs
        run: |
          for archive in target/archives/*.tar.gz; do tar -xf "$archive" -C "$RUNNER_TEMP"; done
          cd "$RUNNER_TEMP"
          sh minimq-*-amd64/bin/minimq demo
          qemu-aarch64-static minimq-*-arm64/libexec/minimq demo
      - name: Check the notices
        run: for home in "$RUNNER_TEMP"/minimq-*-linux-*; do packaging/notices/check "$home/libexec/minimq" "$home"; done
      - name: Check the crates
        run: packaging/check-libraries "$RUNNER_TEMP"/minimq-*-amd64/libexec/minimq
      - uses: actions/upload-artifact@v4
        with:
          name: archives
          path: target/archives

  # No release has programs for macOS, so the other jobs do not wait for this one.
  macos:
    runs-on: macos-15
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Install Rust
        run: |
          rust=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
          rustup toolchain install --profile minimal "$rust"
          rustup default "$rust"
      - name: Run the demo
        run: cargo run --locked --bin minimq -- demo

  # The jobs below build nothing, so that the build scripts of dependencies never run where something can be published.
  registry:
    needs: [tests, build]
    runs-on: ubuntu-24.04
    permissions:
      packages: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: archives
      - name: Sign in
        env:
          TOKEN: ${{ github.token }}
        run: |
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
          echo "REGISTRY=ghcr.io/${GITHUB_REPOSITORY_OWNER,,}" >>"$GITHUB_ENV"
          echo "VERSION=${GITHUB_REF_NAME#v}" >>"$GITHUB_ENV"
      # The Dockerfile runs no command, so the image for Arm needs no emulator.
      - name: Publish the image
        run: |
          image=$REGISTRY/minimq:$VERSION
          for machine in amd64 arm64; do
            home=minimq-$VERSION-linux-$machine
            tar -xf "$home.tar.gz"
            docker build --platform "linux/$machine" --tag "$image-$machine" --file "$home/container/Dockerfile" \
              --label "org.opencontainers.image.source=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" "$home"
          done
          docker run --rm "$image-amd64" minimq demo
          docker push "$image-amd64"
          docker push "$image-arm64"
          docker buildx imagetools create --tag "$image" "$image-amd64" "$image-arm64"
      - name: Publish the chart
        run: |
          chart=minimq-$VERSION-linux-amd64/kubernetes/chart
          sed -i "s|^  repository: .*|  repository: $REGISTRY/minimq|" "$chart/Chart.yaml"
          helm package "$chart"
          helm push "minimq-$VERSION.tgz" "oci://$REGISTRY/charts"

  publish:
    needs: registry
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: archives
      - name: Publish the release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: gh release create "$GITHUB_REF_NAME" --verify-tag --generate-notes ./*.tar.gz SHA256SUMS

  # Last, because a version on crates.io cannot be replaced.
  crates:
    needs: publish
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Install Rust
        run: |
          rust=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
          rustup toolchain install --profile minimal "$rust"
          rustup default "$rust"
      # crates.io needs it for the relative links of the READMEs.
      - name: Name the repository
        run: git ls-files '*Cargo.toml' | xargs sed -i "/^license.workspace/a repository = \"$GITHUB_SERVER_URL/$GITHUB_REPOSITORY\""
      - name: Publish the client and the filter SDK
        env:
          CARGO_REGISTRY_TOKEN: ${{ secrets.CARGO_REGISTRY_TOKEN }}
        run: >-
          cargo publish --locked --no-verify --allow-dirty
          --package minimq-protocol --package minimq-remoting --package minimq-client
          --package minimq-filter-sdk-macros --package minimq-filter-sdk
