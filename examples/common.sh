# Shared by the start scripts that run their own servers. Sets `here` to the script's directory, and `wrs` to the binary from WRS_BIN,
# target/release or PATH.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
wrs=${WRS_BIN:-$here/../../target/release/wrs}
[ -x "$wrs" ] || [ -n "${WRS_BIN:-}" ] || wrs=$(command -v wrs || echo wrs)
[ -x "$wrs" ] || { echo "$wrs is missing: install it, or build it with cargo build --release" >&2; exit 1; }
# wrs warns about variables that it does not know.
unset WRS_BIN
ready_within=60

# read_options ARGUMENT…: sets `on_relays` for an example that can also run on relays.
read_options() {
    case $* in
        '') on_relays=false ;;
        --relays) on_relays=true && source "$here/../relays/relays.sh" ;;
        *) echo "usage: $0 [--relays]" >&2 && exit 2 ;;
    esac
}

secret() { od -An -N32 -tx1 /dev/urandom | tr -d ' \n'; }

# Runs Python with the package of this checkout.
python_with_package() { "$here/../run-python" '' "$@"; }

# wait_for_node PID URL PORT_VARIABLE
wait_for_node() {
    local deadline=$((SECONDS + ready_within))
    until "$wrs" health --url "$2" >/dev/null 2>&1; do
        kill -0 "$1" 2>/dev/null || { echo "wrs has exited; set $3 to use different ports" >&2; exit 1; }
        [ "$SECONDS" -lt "$deadline" ] || { echo "wrs is not ready after $ready_within s" >&2; exit 1; }
        sleep 0.1
    done
}

# start_cluster FIRST_CLIENT_PORT FIRST_NODE_PORT PORT_VARIABLE: starts three nodes with the example's wrs.toml, which stop when the script
# exits. Sets `nodes` to their process ids, and `urls` to their URLs.
start_cluster() {
    local n running deadline=$((SECONDS + ready_within)) seeds=127.0.0.1:$2,127.0.0.1:$(($2 + 1)),127.0.0.1:$(($2 + 2))
    local cluster_secret=$(secret)
    nodes=()
    urls=()
    trap 'kill "${nodes[@]}" 2>/dev/null || true' EXIT
    for n in 0 1 2; do
        WRS_CLUSTER_SECRET=$cluster_secret "$wrs" --config "$here/wrs.toml" --port-api $(($1 + n)) --port-node $(($2 + n)) --seeds "$seeds" >/dev/null &
        nodes+=($!)
        urls+=("http://127.0.0.1:$(($1 + n))")
    done
    until all_vote; do
        running=($(jobs -rp))
        [ ${#running[@]} -eq 3 ] || { echo "a node exited; set $3 to use different ports" >&2; exit 1; }
        [ "$SECONDS" -lt "$deadline" ] || { echo "the nodes did not form a cluster within $ready_within s" >&2; exit 1; }
        sleep 0.2
    done
}

# Two nodes are enough to form the cluster, but it survives a failure only once the third one votes too.
all_vote() {
    local url members
    for url in "${urls[@]}"; do
        "$wrs" health --url "$url" >/dev/null 2>&1 && members=$("$wrs" cluster --json --url "$url") && [[ $members != *learner* ]] || return 1
    done
}
