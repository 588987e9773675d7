# Runs each step of `.ci/run` as a job. Once a week, and on request, it adds the parts of `.ci/full`.
# This workflow passes actionlint, but has not run on GitHub yet.
name: check

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 3 * * 1"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  list:
    runs-on: ubuntu-latest
    outputs:
      commands: ${{ steps.list.outputs.commands }}
    steps:
      - uses: actions/checkout@v5
      - id: list
        shell: bash
        env:
          FULL: ${{ github.event_name == 'schedule' || github.event_name == 'workflow_dispatch' }}
        run: |
          .ci/run --list | sed 's|^|.ci/run |' >commands
          if [ "$FULL" = true ]; then .ci/full --list | sed 's|^|.ci/full |' >>commands; fi
          echo "commands=$(jq --raw-input . commands | jq --slurp --compact-output .)" >>"$GITHUB_OUTPUT"

  step:
    name: ${{ matrix.command }}
    needs: list
    runs-on: ubuntu-latest
    # `tests/install` has run only on Debian 12. The tests kill servers, and an init process reaps their children.
    container:
      image: debian:12
      options: --init
    strategy:
      fail-fast: false
      matrix:
        command: ${{ fromJSON(needs.list.outputs.commands) }}
    steps:
      - run: |
          apt-get update
          apt-get install --yes --no-install-recommends build-essential bzip2 ca-certificates curl git libssl-dev \
            pkg-config procps python3 python3-pip zlib1g-dev zstd
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/checkout@v5
      # The lists in `.ci/api` and the expected errors of the macros are those of this version.
      - uses: dtolnay/rust-toolchain@1.100.1
        with:
          components: clippy, rustfmt
      - uses: mamba-org/setup-micromamba@v2
      - uses: Swatinem/rust-cache@v2
        with:
          key: ${{ matrix.command }}
      - run: ${{ matrix.command }}
