# Runs an example on three relays behind a load balancer. A start script sources this after common.sh.

# Debian installs haproxy in sbin.
PATH=$PATH:/usr/sbin
# The process ids, in the order in which they must stop.
services=()
logs=

# start_relays CONFIG FIRST_PORT PORT_VARIABLE: starts HAProxy on the first port, three relays on the next three, and Redis on the fifth.
# Returns when all are ready. The caller must run stop_relays when it exits, also after a failure.
start_relays() {
    local program n
    for program in redis-server haproxy; do
        command -v $program >/dev/null || { echo "$program is missing: install it, for example with apt install $program" >&2; exit 1; }
    done
    logs=$(mktemp -d)
    export REDIS_PORT=$(($2 + 4))
    start_service "$3" 'Ready to accept connections' redis-server --bind 127.0.0.1 --port $REDIS_PORT --dir "$logs" --save '' \
        --maxmemory 256mb
    for n in 1 2 3; do
        keep_relay_running $n "$1" $(($2 + n)) "$3" &
        services=($! "${services[@]}")
        # The background job reports a failure itself.
        wait_for_node $! "http://127.0.0.1:$(($2 + n))" "$3" 2>/dev/null
    done
    PORT=$2 RELAY_1=$(($2 + 1)) RELAY_2=$(($2 + 2)) RELAY_3=$(($2 + 3)) \
        start_service "$3" 'Loading success' haproxy -W -db -f "$here/../relays/haproxy.cfg"
}

stop_relays() {
    local service
    # macOS has bash 3.2, for which an empty array is unset.
    for service in ${services[*]:-}; do kill "$service" 2>/dev/null && wait "$service" || true; done
    rm -rf "$logs"
}

# start_service PORT_VARIABLE PATTERN PROGRAM ARGUMENT…: runs the program in the background, and waits until its log matches.
start_service() {
    local log=$logs/${3##*/}.log deadline=$((SECONDS + ready_within))
    "${@:3}" >"$log" 2>&1 &
    services=($! ${services[*]:-})
    until grep -qs "$2" "$log"; do
        kill -0 $! 2>/dev/null || { tail "$log" >&2; echo "$3 has exited; set $1 to use different ports" >&2; exit 1; }
        [ "$SECONDS" -lt "$deadline" ] || { tail "$log" >&2; echo "$3 is not ready after $ready_within s" >&2; exit 1; }
        sleep 0.1
    done
}

# keep_relay_running NUMBER CONFIG PORT PORT_VARIABLE: restarts the relay a second after it has exited, as an orchestrator would.
keep_relay_running() {
    trap 'kill $(jobs -p) 2>/dev/null || true; wait' EXIT
    trap exit TERM
    while true; do
        "$wrs" --config "$2" --port-api "$3" >/dev/null &
        wait_for_node $! "http://127.0.0.1:$3" "$4"
        echo "Relay $1 is running. To kill it: kill -9 $!"
        # The redirection hides bash's own report of a killed process.
        wait $! 2>/dev/null || true
        sleep 1
    done
}
