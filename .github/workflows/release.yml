name: Release

on:
  push:
    tags: ["v*"]
  # A run on the main branch publishes nothing. It tries the packages, and fills the cache that a tag can read.
  workflow_dispatch:

permissions:
  contents: read

jobs:
  linux:
    strategy:
      matrix:
        system: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.system }}
    # The packages need a C library at least as new as that of Debian 12. Making the image needs privileges.
    container:
      image: rust:1.100-bookworm
      options: --init --privileged
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      - name: Check that the tag names this version
        if: github.ref_type == 'tag'
        run: grep -qxF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - uses: Swatinem/rust-cache@v2
      - run: |
          git config --global --add safe.directory '*'
          for format in tar deb image; do make package FORMAT=$format; done
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.system }}
          path: target/packages/

  macos:
    runs-on: macos-14
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      - run: rustup default 1.100
      - uses: Swatinem/rust-cache@v2
      - run: make package
      - uses: actions/upload-artifact@v4
        with:
          name: macos
          path: target/packages/

  publish:
    if: github.ref_type == 'tag'
    needs: [linux, macos]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with:
          path: packages
          merge-multiple: true
      # The repository's variable IMAGE is the name of the image with its registry, as in registry.example.org/team/tinykv.
      - name: Push the image for both architectures
        if: vars.IMAGE != ''
        env:
          IMAGE: ${{ vars.IMAGE }}
          REGISTRY_USER: ${{ vars.REGISTRY_USER || github.actor }}
          REGISTRY_TOKEN: ${{ secrets.REGISTRY_TOKEN }}
        run: |
          echo "$REGISTRY_TOKEN" | buildah login --username "$REGISTRY_USER" --password-stdin "${IMAGE%%/*}"
          buildah manifest create release
          for image in packages/*-image.tar.gz; do
            unpacked=$(mktemp)
            gzip -cd "$image" >"$unpacked"
            buildah manifest add release "docker-archive:$unpacked"
          done
          buildah manifest push --all release "docker://$IMAGE:${GITHUB_REF_NAME#v}"
          sed -i "s,image: tinykv:,image: $IMAGE:," packaging/compose.yml packaging/kubernetes.yml
      - working-directory: packages
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          cp ../packaging/compose.yml ../packaging/kubernetes.yml .
          sha256sum -- * >../SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --verify-tag --notes "See CHANGELOG.md." -- * ../SHA256SUMS
