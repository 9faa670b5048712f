# Makes and checks the files of a release, and keeps them with the run. It publishes nothing.
name: release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+"]

permissions:
  contents: read

defaults:
  run:
    shell: bash

env:
  CARGO_INCREMENTAL: "0"

jobs:
  version:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Compare the tag with Cargo.toml
        run: grep --fixed-strings --line-regexp "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml

  advisories:
    uses: ./.github/workflows/advisories.yaml

  packages:
    needs: [version, advisories]
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          cache: false
      - uses: actions/setup-java@v5
        with:
          distribution: temurin
          java-version: "25"
      - uses: actions/setup-node@v5
        with:
          node-version: "26"
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - name: Install Maven 3.10
        run: |
          mvn --batch-mode --quiet dependency:unpack -DoutputDirectory="$RUNNER_TEMP" \
            -DmarkersDirectory="$RUNNER_TEMP" -Dartifact=org.apache.maven:apache-maven:3.10.3:tar.gz:bin
          echo "$RUNNER_TEMP/apache-maven-3.10.3/bin" >>"$GITHUB_PATH"
      - name: Install the toolchain of rust-toolchain.toml
        run: |
          rustup toolchain install --no-self-update
          rustup component add llvm-tools
          echo "$(rustc --print target-libdir)/../bin" >>"$GITHUB_PATH"
      - name: Allow the network namespace in which the broker is trained
        run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - name: Make the packages, install them and send messages
        run: cargo xtask package --check
      - uses: actions/upload-artifact@v4
        with:
          name: packages-${{ runner.arch }}
          path: target/packages
          if-no-files-found: error

  image:
    needs: packages
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          name: packages-${{ runner.arch }}
          path: packages
      - name: Build the image, with the broker of the packages
        run: |
          rustup toolchain install --no-self-update
          cargo build --locked --profile dist --package millrace-operator
          mkdir prebuilt
          tar --extract --strip-components=1 --directory prebuilt --file packages/millrace-*-linux-gnu.tar.gz
          cp target/*/dist/millrace-operator prebuilt
          docker build --build-arg PREBUILT=prebuilt --tag "millrace:${GITHUB_REF_NAME#v}" .
      - name: Send a message
        run: |
          image=millrace:${GITHUB_REF_NAME#v}
          docker run --rm --network none --entrypoint /millrace-operator "$image" --version
          docker run --detach --name broker --network none --tmpfs /data:mode=1777 \
            "$image" serve --data-dir /data/broker
          trap 'docker logs broker; docker rm --force broker' EXIT
          docker exec broker /millrace declare queue/billing
          docker exec broker /millrace publish queue/billing --message hello
          docker exec broker /millrace consume queue/billing --count 1 --wait 60s --format raw |
            grep --line-regexp hello
      - name: Save the image
        run: |
          mkdir dist && cd dist
          file=millrace-image-${GITHUB_REF_NAME#v}-$(uname -m).tar.gz
          docker save "millrace:${GITHUB_REF_NAME#v}" | gzip >"$file"
          sha256sum "$file" >SHA256SUMS
      - uses: actions/upload-artifact@v4
        with:
          name: image-${{ runner.arch }}
          path: dist
          if-no-files-found: error
