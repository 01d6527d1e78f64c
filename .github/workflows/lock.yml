# Updates requirements/*.txt once a month, in a pull request. Dependabot cannot do this: it
# recompiles only requirements files that come from a .in file, and ours come from pyproject.toml.
#
# Turn on "Allow GitHub Actions to create and approve pull requests" in the repository's settings.
name: lock

on:
  schedule:
    - cron: "17 4 1 * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}

jobs:
  # Resolving can run the build code of new packages, so this job has no write access.
  lock:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: make lock
      - uses: actions/upload-artifact@v7
        with:
          name: requirements
          path: requirements/*.txt
          if-no-files-found: error

  propose:
    needs: lock
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      actions: write  # to start ci.yml
      contents: write
      pull-requests: write
    steps:
      - uses: actions/checkout@v7
      - uses: actions/download-artifact@v8
        with:
          name: requirements
          path: requirements
      - run: scripts/propose-lock
        env:
          GH_TOKEN: ${{ github.token }}
