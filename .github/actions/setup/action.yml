name: Set up
description: Installs the versions of Rust, Python, Node.js and Go that .ci/run needs.
inputs:
  cache:
    description: The name of the job's build cache. Without it, nothing is cached.
    default: ""
runs:
  using: composite
  steps:
    - uses: actions/setup-python@v6
      with:
        python-version: "3.15"
    - uses: actions/setup-node@v6
      with:
        node-version: 26
    - uses: actions/setup-go@v6
      with:
        go-version: "1.27"
        # The sample client has no modules.
        cache: false
    - name: Install Rust
      shell: bash
      run: |
        version=$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' Cargo.toml)
        rustup toolchain install "$version" --profile minimal --component clippy,rustfmt --no-self-update
        rustup default "$version"
    # Only the dependencies are kept, because a checkout's new file times make Cargo compile the workspace again anyway.
    - if: inputs.cache != ''
      uses: Swatinem/rust-cache@v2
      with:
        shared-key: ${{ inputs.cache }}
        # Pull requests read the caches of main, and would otherwise evict them.
        save-if: ${{ github.ref == 'refs/heads/main' }}
    # Ubuntu has Chromium only as a snap and no firefox-esr, and restricts the namespaces that the tests and the browser's sandbox use.
    - name: Adapt the runner
      shell: bash
      run: |
        echo "CHROMIUM=$(command -v google-chrome)" >>"$GITHUB_ENV"
        echo "FIREFOX=firefox" >>"$GITHUB_ENV"
        sudo sysctl --write kernel.apparmor_restrict_unprivileged_userns=0
    # The tests start their own Caddy, HAProxy, NATS and Redis. Installing those packages would also start them on their default ports.
    - name: Keep packages from starting services
      shell: bash
      run: |
        printf '#!/bin/sh\nexit 101\n' | sudo tee /usr/sbin/policy-rc.d >/dev/null
        sudo chmod +x /usr/sbin/policy-rc.d
