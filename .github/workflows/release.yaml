# Builds, tests and publishes a release from a tag such as v0.1.0: the files of `make dist`, the images, the Helm chart and the crates.
# The environment `release` needs the secret CARGO_REGISTRY_TOKEN.
name: release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+*"]

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  gate:
    uses: ./.github/workflows/ci.yaml

  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    # mmdebstrap, buildah and the test of the packages need root, mounts and namespaces.
    container:
      image: rust:1-trixie
      options: --privileged --init
    env:
      # The container's own overlay file system cannot carry another one.
      STORAGE_DRIVER: vfs
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$PWD"
      - name: Check that the tag is the version of the crates
        run: |
          version=$(cargo pkgid --package txn-sdk | sed 's/.*[#@]//')
          [ "$GITHUB_REF_NAME" = "v$version" ] || { echo "the tag is $GITHUB_REF_NAME, but Cargo.toml has $version"; exit 1; }
      - run: apt-get update
      - run: make dist
      - run: make -C docker test-packages MQ="$PWD/target/static/mq"
      - run: make -C docker crates
      - uses: actions/upload-artifact@v4
        with:
          name: artifacts
          path: target/artifacts
          if-no-files-found: error

  images:
    needs: [gate, build]
    runs-on: ubuntu-24.04
    environment: release
    permissions:
      packages: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: artifacts
      - name: Push the images
        env:
          TOKEN: ${{ github.token }}
        run: |
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
          for archive in *.image.tar.gz; do
            image=$(docker load --quiet --input "$archive" | sed -n 's/^Loaded image: //p')
            published=ghcr.io/${GITHUB_REPOSITORY,,}/${image##*/}
            docker tag "$image" "$published"
            docker push "$published"
          done

  chart:
    needs: [images]
    runs-on: ubuntu-24.04
    environment: release
    permissions:
      contents: read
      packages: write
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Push the chart, with the published images as its defaults
        env:
          TOKEN: ${{ github.token }}
        run: |
          registry=ghcr.io/${GITHUB_REPOSITORY,,}
          version=${GITHUB_REF_NAME#v}
          sed --in-place "s|repository: checkback/|repository: $registry/|" docker/chart/values.yaml
          grep --quiet "repository: $registry/mq" docker/chart/values.yaml
          helm package docker/chart --version "$version" --app-version "$version"
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
          helm push "checkback-$version.tgz" "oci://$registry/charts"

  crates:
    needs: [gate, build]
    runs-on: ubuntu-24.04
    environment: release
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      # `make -C docker crates` has built them. Cargo skips the crates with `publish = false`.
      - run: cargo publish --workspace --locked --no-verify
        env:
          CARGO_REGISTRY_TOKEN: ${{ secrets.CARGO_REGISTRY_TOKEN }}

  # The release appears last, when everything that it refers to exists.
  release:
    needs: [chart, crates]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: artifacts
      - name: Create the release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          flags=(--verify-tag --notes "[Changelog]($GITHUB_SERVER_URL/$GH_REPO/blob/$GITHUB_REF_NAME/CHANGELOG.md)")
          [[ $GITHUB_REF_NAME != *-* ]] || flags+=(--prerelease)
          gh release create "$GITHUB_REF_NAME" "${flags[@]}" ./*
