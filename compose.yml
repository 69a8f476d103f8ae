# A three-node cluster behind HAProxy, at http://localhost:8080.
#
#   docker compose up --build
#
# The first start creates the API token, the JWT secret and the cluster secret in deploy/secrets. To create a channel:
#
#   curl -H "Authorization: Bearer $(cat deploy/secrets/api-token)" http://localhost:8080/channels -d '{"pattern":"pub-sub"}'

x-node: &node
  image: ${WRS_IMAGE:-wrs:0.13.0}
  restart: unless-stopped
  environment: &environment
    WRS_SEEDS: wrs-1:4000 wrs-2:4000 wrs-3:4000
    WRS_DATA_DIR: /data
    WRS_CLUSTER_SECRET_FILE: /run/secrets/cluster-secret
    # The previous secret, during a rotation.
    WRS_CLUSTER_SECRET_OLD: ${WRS_CLUSTER_SECRET_OLD:-}
    WRS_PUBLIC_API_PORT: ${WRS_PUBLIC_API_PORT:-8080}
    WRS_DOMAIN: ${WRS_DOMAIN:-localhost}
    # Trust X-Forwarded-For from the load balancer.
    WRS_TRUSTED_PROXIES: 10.0.0.0/8 172.16.0.0/12 192.168.0.0/16
    # On shutdown, keep serving until the load balancer has seen two failed readiness checks.
    WRS_DRAIN_DELAY: "3000"
    WRS_DRAIN_TIMEOUT: "10000"
    # Managing channels and the cluster requires the API token. Users connect with a JWT.
    WRS_AUTH: "true"
    WRS_AUTH_RESOURCES: ${WRS_AUTH_RESOURCES:-manage}
    WRS_AUTH_TOKEN_FILE: /run/secrets/api-token
    WRS_JWT_SECRET_FILE: /run/secrets/jwt-secret
    WRS_NAMESPACES: ${WRS_NAMESPACES:-}
  depends_on:
    secrets:
      condition: service_completed_successfully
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
  # Runs once before the nodes. It needs only a shell, which the load balancer's image has.
  secrets:
    image: &haproxy haproxy:3.0-alpine
    user: root
    network_mode: none
    entrypoint: ["sh", "/deploy/compose-secrets", "/deploy/secrets", "/secrets"]
    volumes: ["./deploy:/deploy", "secrets:/secrets"]

  wrs-1:
    <<: *node
    # The other nodes use the same image.
    build:
      context: .
      args: { PROFILE: release }
    hostname: wrs-1
    volumes: ["data-1:/data", "secrets:/run/secrets:ro"]
    environment:
      <<: *environment
      WRS_NODE_ADDRESS: wrs-1:4000
  wrs-2:
    <<: *node
    hostname: wrs-2
    volumes: ["data-2:/data", "secrets:/run/secrets:ro"]
    environment:
      <<: *environment
      WRS_NODE_ADDRESS: wrs-2:4000
  wrs-3:
    <<: *node
    hostname: wrs-3
    volumes: ["data-3:/data", "secrets:/run/secrets:ro"]
    environment:
      <<: *environment
      WRS_NODE_ADDRESS: wrs-3:4000

  balancer:
    image: *haproxy
    restart: unless-stopped
    depends_on: [wrs-1, wrs-2, wrs-3]
    ports: ["${WRS_PUBLIC_API_PORT:-8080}:8080"]
    volumes: ["./deploy/haproxy.cfg:/usr/local/etc/haproxy/haproxy.cfg:ro"]

volumes:
  data-1:
  data-2:
  data-3:
  secrets:
