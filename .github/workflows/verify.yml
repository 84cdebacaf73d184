name: Verify and search

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  verify:
    runs-on: ubuntu-24.04
    timeout-minutes: 330
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # the upgrade tests install earlier releases from the history
          persist-credentials: false
      - uses: actions/setup-python@v5
        with:
          python-version: "3.15"
      - uses: mamba-org/setup-micromamba@v2
        with:
          environment-name: tools
          create-args: >-
            -c conda-forge kubernetes-helm kubernetes-server=1.34 kubernetes-client=1.34 seaweedfs
      # tests/verify/needs.py lists these, and the check names any that is missing.
      - name: Install
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          sudo apt-get update
          sudo apt-get install -y age caddy etcd-client haproxy libnss3-tools nginx postgresql \
            prometheus spin strace zstd
          gh release download v3.7.1 -R etcd-io/etcd -p '*-linux-amd64.tar.gz' -O - |
            tar xz -C "$RUNNER_TEMP" --strip-components=1
          make install
      # The tests' own Kubernetes node needs cgroup v1. The runner has v2, but also Docker and kind.
      - name: Start Kubernetes
        run: sudo kind create cluster --name trouped --wait 5m
      # As root, for network namespaces, mounts and cgroups.
      - name: Verify and search
        run: |
          sudo git config --system --add safe.directory "$GITHUB_WORKSPACE"
          sudo env "PATH=$MAMBA_ROOT_PREFIX/envs/tools/bin:$PATH" "LD_LIBRARY_PATH=$LD_LIBRARY_PATH" \
            CI=true TROUPED_TEST_KIND=trouped "ETCD_3_7=$RUNNER_TEMP/etcd" \
            make --keep-going verify search MINUTES=240
      - if: failure()
        run: sudo chown -R "$USER" build
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: logs
          path: |
            build/verify
            build/search
