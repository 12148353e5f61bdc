name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  version:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Check that the tag matches Cargo.toml and a dated changelog entry
        run: |
          grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
          grep -Ex "## ${GITHUB_REF_NAME#v} - [0-9-]{10}" CHANGELOG.md

  packages:
    needs: version
    runs-on: ubuntu-24.04
    container: rust:1.95.0-bookworm
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: apt-get update && apt-get install -y python3 xz-utils
      - run: cargo fetch --locked
      - run: make package
      - uses: actions/upload-artifact@v5
        with:
          name: packages
          path: target/packages/*
          if-no-files-found: error

  image:
    needs: version
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Build and save the image
        shell: bash
        run: |
          version=${GITHUB_REF_NAME#v}
          docker build -f containers/Dockerfile -t "marigraph:$version" .
          docker run --rm --entrypoint marigraph "marigraph:$version" --version
          docker save "marigraph:$version" | gzip >"marigraph-$version-image.tar.gz"
      - uses: actions/upload-artifact@v5
        with:
          name: image
          path: marigraph-*-image.tar.gz
          if-no-files-found: error

  draft:
    needs: [packages, image]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v6
        with:
          merge-multiple: true
      - run: sha256sum marigraph* >SHA256SUMS
      - name: Create a draft release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          changelog=$GITHUB_SERVER_URL/$GH_REPO/blob/$GITHUB_REF_NAME/CHANGELOG.md
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --title "Marigraph ${GITHUB_REF_NAME#v}" \
            --notes "The [changelog]($changelog) has the highlights and upgrade steps." marigraph* SHA256SUMS
