# Repeats tests on other versions once a week. Debian sid and the newest libraries change without a
# commit, so they must not fail a pull request.
name: versions

on:
  schedule:
    - cron: "43 3 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  # The container is the same as in ci.yml.
  test:
    runs-on: ubuntu-24.04
    container:
      image: buildpack-deps:bookworm-scm
      options: --privileged --init
      volumes: [/tmp, /var/lib/containers]
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
          fetch-depth: 0
      - run: scripts/ci-setup test
      - run: make test-versions PYTEST_ARGS=--no-skips
