# Three nodes behind a load balancer that knows nothing of channels: http://localhost:8080 is the service.
#
#   scripts/build-image && docker load --input target/wrs-image.tar
#   WRS_CLUSTER_SECRET=$(openssl rand -hex 32) docker compose up
#
# State is in memory: a node that is stopped leaves, and a new one takes its place. To keep channels over a stop of all
# three, give each node a volume at /data and WRS_DATA_DIR=/data.

x-node: &node
  image: ${WRS_IMAGE:-wrs:0.3.0}
  restart: unless-stopped
  environment: &environment
    WRS_SEEDS: wrs-1:4000 wrs-2:4000 wrs-3:4000
    WRS_CLUSTER_SECRET: ${WRS_CLUSTER_SECRET:?one secret for all nodes, for example of openssl rand -hex 32}
    # The one before, while the nodes are restarted one by one with a new one.
    WRS_CLUSTER_SECRET_OLD: ${WRS_CLUSTER_SECRET_OLD:-}
    WRS_PUBLIC_API_PORT: ${WRS_PUBLIC_API_PORT:-8080}
    WRS_DOMAIN: ${WRS_DOMAIN:-localhost}
    # The load balancer's: whose X-Forwarded-For counts.
    WRS_TRUSTED_PROXIES: 10.0.0.0/8 172.16.0.0/12 192.168.0.0/16
    # Not ready, still serving: until the load balancer has looked twice.
    WRS_DRAIN_DELAY: "3000"
    WRS_DRAIN_TIMEOUT: "10000"
    # Empty: no API token. See /readme before this service is open to others.
    WRS_AUTH: ${WRS_AUTH:-}
    WRS_AUTH_TOKEN: ${WRS_AUTH_TOKEN:-}
    WRS_AUTH_RESOURCES: ${WRS_AUTH_RESOURCES:-}
  # Longer than the delay and the drain together.
  stop_grace_period: 20s
  # Only that the process lives: one that has lost its majority heals by itself, and Swarm would kill it for less. Whether it takes
  # traffic is what the load balancer asks.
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
