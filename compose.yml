# A three-node cluster behind HAProxy, at http://localhost:8080.
#
#   scripts/build-image && docker load --input target/wrs-image.tar
#   echo "WRS_CLUSTER_SECRET=$(openssl rand -hex 32)" >>.env
#   docker compose up
#
# State is in memory, so a restarted node joins as a new member. To keep channels when all three nodes stop, give each
# a volume at /data and set WRS_DATA_DIR=/data.

x-node: &node
  image: ${WRS_IMAGE:-wrs:0.3.0}
  restart: unless-stopped
  environment: &environment
    WRS_SEEDS: wrs-1:4000 wrs-2:4000 wrs-3:4000
    WRS_CLUSTER_SECRET: ${WRS_CLUSTER_SECRET:?set it in .env, for example to the output of openssl rand -hex 32}
    # The previous secret, during a rotation.
    WRS_CLUSTER_SECRET_OLD: ${WRS_CLUSTER_SECRET_OLD:-}
    WRS_PUBLIC_API_PORT: ${WRS_PUBLIC_API_PORT:-8080}
    WRS_DOMAIN: ${WRS_DOMAIN:-localhost}
    # Trust X-Forwarded-For from the load balancer.
    WRS_TRUSTED_PROXIES: 10.0.0.0/8 172.16.0.0/12 192.168.0.0/16
    # On shutdown, keep serving until the load balancer has seen two failed readiness checks.
    WRS_DRAIN_DELAY: "3000"
    WRS_DRAIN_TIMEOUT: "10000"
    # Authentication is off by default, so anyone can delete channels. See docs/access.md before you expose the service.
    WRS_AUTH: ${WRS_AUTH:-}
    WRS_AUTH_TOKEN: ${WRS_AUTH_TOKEN:-}
    WRS_AUTH_RESOURCES: ${WRS_AUTH_RESOURCES:-}
  # Must exceed WRS_DRAIN_DELAY plus WRS_DRAIN_TIMEOUT.
  stop_grace_period: 20s
  # Liveness only. A node that has lost its majority recovers without a restart, but Swarm would kill it if this check
  # failed. The load balancer checks readiness.
  healthcheck:
    test: ["CMD", "/wrs", "health", "--live"]
    interval: 5s
    timeout: 5s
    retries: 3
    start_period: 15s
  expose: ["80", "4000"]

services:
  wrs-1:
    <<: *node
    hostname: wrs-1
    environment:
      <<: *environment
      WRS_NODE_ADDRESS: wrs-1:4000
  wrs-2:
    <<: *node
    hostname: wrs-2
    environment:
      <<: *environment
      WRS_NODE_ADDRESS: wrs-2:4000
  wrs-3:
    <<: *node
    hostname: wrs-3
    environment:
      <<: *environment
      WRS_NODE_ADDRESS: wrs-3:4000

  balancer:
    image: haproxy:3.0-alpine
    restart: unless-stopped
    depends_on: [wrs-1, wrs-2, wrs-3]
    ports: ["${WRS_PUBLIC_API_PORT:-8080}:8080"]
    volumes: ["./deploy/haproxy.cfg:/usr/local/etc/haproxy/haproxy.cfg:ro"]
