# Builds and tests the packages of every platform. On a tag such as v1.2.3 it then publishes them; started by hand
# on a branch, it publishes nothing. CONTRIBUTING.md, "Releasing", lists the settings that it needs.
name: release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: release-${{ github.ref }}

defaults:
  run:
    # Naming the shell turns on pipefail.
    shell: bash

env:
  CARGO_TERM_COLOR: always

jobs:
  versions:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      windlass: ${{ steps.read.outputs.windlass }}
      rust: ${{ steps.read.outputs.rust }}
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - name: Compare the tag with Cargo.toml and the changelog
        id: read
        env:
          MAINTAINER: ${{ vars.MAINTAINER }}
        run: |
          version=$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml)
          echo "windlass=$version" >>"$GITHUB_OUTPUT"
          echo "rust=$(sed -n 's/^rust=//p' .ci/run)" >>"$GITHUB_OUTPUT"
          [ "$GITHUB_REF_TYPE" = tag ] || exit 0
          if [ "$GITHUB_REF_NAME" != "v$version" ]; then
            echo "::error::the tag is $GITHUB_REF_NAME, but Cargo.toml has version $version"
            exit 1
          fi
          if ! grep -q "^## $version ([0-9-]*)$" CHANGELOG.md; then
            echo "::error::CHANGELOG.md needs the heading \"## $version (YYYY-MM-DD)\""
            exit 1
          fi
          if [ -z "$MAINTAINER" ]; then
            echo "::error::the Debian package needs a contact; set the repository variable MAINTAINER to NAME <ADDRESS>"
            exit 1
          fi

  packages:
    name: packages (${{ matrix.platform }})
    needs: versions
    strategy:
      fail-fast: false
      matrix:
        # Each platform is built and tested on its own processor, without cross-compiling.
        include:
          - platform: linux-x64
            runner: ubuntu-24.04
            wheel: manylinux
          - platform: linux-arm64
            runner: ubuntu-24.04-arm
            wheel: manylinux
          - platform: linux-x64-musl
            runner: ubuntu-24.04
            wheel: musllinux
          - platform: linux-arm64-musl
            runner: ubuntu-24.04-arm
            wheel: musllinux
          - platform: darwin-x64
            runner: macos-15-intel
            wheel: macosx
          - platform: darwin-arm64
            runner: macos-15
            wheel: macosx
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    env:
      BUILD: cargo build --profile dist --locked --package windlass-scheduler --bin windlass --target-dir target/server
      MACOSX_DEPLOYMENT_TARGET: "11.0"
      MAINTAINER: ${{ vars.MAINTAINER }}
      PLATFORM: ${{ matrix.platform }}
      RUST: ${{ needs.versions.outputs.rust }}
      VERSION: ${{ needs.versions.outputs.windlass }}
      WHEEL: ${{ matrix.wheel }}
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.13"
      - uses: actions/setup-node@v6
        with:
          node-version: 24
      # A container runs as root, and would create a folder to which later steps cannot write.
      - run: mkdir target
      - name: Install Rust
        run: rustup toolchain install "$RUST" --profile minimal --no-self-update

      - name: Build against glibc 2.28
        if: matrix.wheel == 'manylinux'
        run: |
          docker run --rm --volume "$PWD:/src" --workdir /src --volume "$(rustc "+$RUST" --print sysroot):/rust:ro" \
            "quay.io/pypa/manylinux_2_28_$(uname -m)" sh -c "PATH=/rust/bin:\$PATH $BUILD"
      - name: Build a static binary
        if: matrix.wheel == 'musllinux'
        run: docker run --rm --volume "$PWD:/src" --workdir /src "rust:$RUST-alpine" sh -c "apk add --no-cache musl-dev && $BUILD"
      - name: Build for macOS
        if: matrix.wheel == 'macosx'
        run: RUSTUP_TOOLCHAIN=$RUST sh -c "$BUILD"

      - name: Install the licence notice of musl
        if: matrix.wheel == 'musllinux'
        run: sudo apt-get update && sudo apt-get install --yes --no-install-recommends musl
      - name: Pack
        run: |
          formats=(python npm archive)
          [ "$WHEEL" != manylinux ] || formats+=(deb)
          # With --repository, this fails unless it can collect the licence notices of all dependencies.
          RUSTUP_TOOLCHAIN=$RUST deploy/dist --binary target/server/dist/windlass --maintainer "$MAINTAINER" \
            --repository "$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" "${formats[@]}"
          # deploy/dist names the files after the binary's headers, so this fails if the binary is not the intended one.
          ls target/dist/windlass_server-*-"$WHEEL"_*.whl "target/dist/windlass-$VERSION-$PLATFORM.tar.gz"

      - name: Check that every package with the server has the licence notices
        run: python -m unittest discover --start-directory deploy/tests --pattern test_notices.py -k Packages --verbose
      - name: Lint the Debian package
        if: matrix.wheel == 'manylinux' && vars.MAINTAINER != ''
        run: |
          sudo apt-get update && sudo apt-get install --yes --no-install-recommends lintian
          lintian --profile debian --fail-on error target/dist/*.deb
      - name: Install the packages and run jobs
        if: matrix.wheel != 'musllinux'
        run: python -m unittest discover --start-directory deploy/tests --pattern test_install.py --verbose
      - name: Install the packages and run jobs on Alpine
        if: matrix.wheel == 'musllinux'
        run: |
          docker run --rm --init --volume "$PWD:/src:ro" --workdir /src node:24-alpine sh -c \
            'apk add --no-cache python3 py3-pip && python3 -m unittest discover --start-directory deploy/tests --pattern test_install.py --verbose'
      - name: Install the Debian package and run a job under systemd
        if: matrix.wheel == 'manylinux'
        run: |
          sudo apt-get install --yes --no-install-recommends ./target/dist/*.deb
          WINDLASS_ACCESS_TOKEN=wl_$(openssl rand -hex 32)
          export WINDLASS_ACCESS_TOKEN
          printf %s "$WINDLASS_ACCESS_TOKEN" | sudo tee /etc/windlass/admin-token /etc/windlass/worker-token >/dev/null
          trap 'sudo journalctl --no-pager --unit windlass --unit windlass-worker' ERR
          sudo systemctl enable --now windlass windlass-worker
          windlass job enqueue shell --payload '"date"' --wait=60s
          sudo apt-get purge --yes windlass

      - uses: anchore/sbom-action/download-syft@v0
        if: matrix.platform == 'linux-x64'
      - name: Add the bill of materials
        if: matrix.platform == 'linux-x64'
        run: deploy/sbom >"target/dist/windlass-$VERSION.cdx.json"

      - name: Keep one copy of the files that all platforms share
        if: matrix.platform != 'linux-x64'
        run: rm target/dist/{windlass_queue-*.whl,"windlass-queue-$VERSION.tgz","windlass-server-$VERSION.tgz"}
      - uses: actions/upload-artifact@v6
        with:
          name: packages-${{ matrix.platform }}
          path: target/dist/windlass*
          if-no-files-found: error

  image:
    name: image (${{ matrix.arch }})
    needs: versions
    strategy:
      fail-fast: false
      matrix:
        include:
          - arch: amd64
            runner: ubuntu-24.04
          - arch: arm64
            runner: ubuntu-24.04-arm
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    env:
      ARCH: ${{ matrix.arch }}
      RUST: ${{ needs.versions.outputs.rust }}
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - name: Build
        run: |
          docker build --file deploy/docker/Dockerfile --build-arg "RUST_VERSION=$RUST" \
            --label "org.opencontainers.image.source=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" --tag "windlass:$ARCH" .
      - name: Check the licence notices
        run: docker run --rm --entrypoint grep "windlass:$ARCH" '^tokio ' /usr/share/doc/windlass/LICENSE-THIRD-PARTY
      - name: Run a job
        run: |
          token=wl_$(openssl rand -hex 32)
          trap 'docker logs server' ERR
          docker run --detach --name server --env "WINDLASS_ADMIN_TOKEN=$token" --env "WINDLASS_ACCESS_TOKEN=$token" "windlass:$ARCH"
          docker exec --detach server windlass worker run --shell
          docker exec server windlass job enqueue shell --payload '"date"' --wait=60s
          docker rm --force server
      - run: docker save --output "image-$ARCH.tar" "windlass:$ARCH"
      - uses: actions/upload-artifact@v6
        with:
          name: image-${{ matrix.arch }}
          path: image-${{ matrix.arch }}.tar
          if-no-files-found: error

  # The following jobs have the right to publish, so they run no code of the repository or its dependencies.
  # Each can be repeated after a failure.
  publish-pypi:
    if: github.ref_type == 'tag'
    needs: [packages, image]
    strategy:
      max-parallel: 1
      matrix:
        project: [server, queue]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    # PyPI does not let two new projects register the same publisher, so each has its own environment.
    environment: pypi-${{ matrix.project }}
    permissions:
      id-token: write
    steps:
      - uses: actions/download-artifact@v7
        with:
          pattern: packages-*
          merge-multiple: true
          path: packages
      - run: mkdir dist && mv packages/windlass_"$PROJECT"-*.whl dist
        env:
          PROJECT: ${{ matrix.project }}
      - uses: pypa/gh-action-pypi-publish@release/v1
        with:
          skip-existing: true

  publish-npm:
    if: github.ref_type == 'tag'
    needs: [versions, packages, image]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    environment: npm
    permissions:
      id-token: write
    env:
      VERSION: ${{ needs.versions.outputs.windlass }}
    steps:
      # Trusted publishing needs npm 11.5.1 or later, which Node 24 includes.
      - uses: actions/setup-node@v6
        with:
          node-version: 24
      - uses: actions/download-artifact@v7
        with:
          pattern: packages-*
          merge-multiple: true
      - name: Publish the platform packages before the launcher that depends on them
        run: |
          for file in windlass-queue-server-*.tgz "windlass-server-$VERSION.tgz" "windlass-queue-$VERSION.tgz"; do
            name=$(tar -xzOf "$file" package/package.json | jq --raw-output .name)
            if [ "$(npm view "$name@$VERSION" version 2>/dev/null)" = "$VERSION" ]; then
              echo "$name@$VERSION is already published"
            else
              npm publish "./$file" --access public
            fi
          done

  publish-image:
    if: github.ref_type == 'tag'
    needs: [versions, packages, image]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      packages: write
    steps:
      - uses: actions/download-artifact@v7
        with:
          pattern: image-*
          merge-multiple: true
      - name: Push the tested images
        env:
          TOKEN: ${{ github.token }}
          VERSION: ${{ needs.versions.outputs.windlass }}
        run: |
          image=ghcr.io/${GITHUB_REPOSITORY,,}
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
          for arch in amd64 arm64; do
            docker load --input "image-$arch.tar"
            docker tag "windlass:$arch" "$image:$VERSION-$arch"
            docker push "$image:$VERSION-$arch"
          done
          docker buildx imagetools create --tag "$image:$VERSION" --tag "$image:latest" "$image:$VERSION-amd64" "$image:$VERSION-arm64"

  publish-release:
    needs: [publish-pypi, publish-npm, publish-image]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v7
        with:
          pattern: packages-*
          merge-multiple: true
      - name: Create the release with all files and their checksums
        env:
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ github.token }}
        run: |
          sha256sum windlass* >SHA256SUMS
          gh release create "$GITHUB_REF_NAME" windlass* SHA256SUMS --verify-tag --title "Windlass ${GITHUB_REF_NAME#v}" \
            --notes "See the [changelog]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/CHANGELOG.md)."
