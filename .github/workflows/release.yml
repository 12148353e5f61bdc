name: Release

on:
  push:
    tags: ["v*"]
  release:
    types: [published]

permissions:
  contents: read

jobs:
  version:
    if: github.event_name == 'push'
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
    strategy:
      fail-fast: false
      matrix:
        include:
          - { arch: amd64, runner: ubuntu-24.04 }
          - { arch: arm64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    container: rust:1.100.1-bookworm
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
          name: packages-${{ matrix.arch }}
          path: target/packages/*
          if-no-files-found: error

  image:
    needs: version
    strategy:
      fail-fast: false
      matrix:
        include:
          - { arch: amd64, runner: ubuntu-24.04 }
          - { arch: arm64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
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
          docker save "marigraph:$version" | gzip >"marigraph-$version-${{ matrix.arch }}-image.tar.gz"
      - uses: actions/upload-artifact@v5
        with:
          name: image-${{ matrix.arch }}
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

  # Pushes the images that were checked in the draft, without building them again.
  publish:
    if: github.event_name == 'release' && vars.IMAGE_REGISTRY != ''
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    env:
      REGISTRY: ${{ vars.IMAGE_REGISTRY }}
    steps:
      - name: Download the images of the release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          gh release download "$GITHUB_REF_NAME" --pattern '*-image.tar.gz' --pattern SHA256SUMS
          sha256sum --check --ignore-missing SHA256SUMS
      - name: Log in to the registry
        env:
          REGISTRY_USER: ${{ vars.REGISTRY_USER }}
          REGISTRY_PASSWORD: ${{ secrets.REGISTRY_PASSWORD }}
        run: docker login --username "$REGISTRY_USER" --password-stdin "${REGISTRY%%/*}" <<<"$REGISTRY_PASSWORD"
      - name: Push both architectures under one tag
        run: |
          version=${GITHUB_REF_NAME#v}
          image=$REGISTRY/marigraph:$version
          for arch in amd64 arm64; do
            docker load --input "marigraph-$version-$arch-image.tar.gz"
            docker tag "marigraph:$version" "$image-$arch"
            docker push "$image-$arch"
          done
          docker buildx imagetools create --tag "$image" "$image-amd64" "$image-arm64"
