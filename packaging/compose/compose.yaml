# Three nodes on one machine. docs/operations/cluster.md says how to create ./secrets.
name: highwater

x-node: &node
  image: ${HIGHWATER_IMAGE:-highwater}
  # The image is built from packaging/Containerfile, and is not in a public registry.
  pull_policy: never
  command:
    - serve
    - --config=/run/highwater.toml
    - --peers=node1,node2,node3
    - --cluster-secret-file=/run/secrets/cluster-secret
    - --admin-key-file=/run/secrets/admin-key
  environment:
    # For commands in `docker compose exec`.
    HIGHWATER_TOKEN_FILE: /run/secrets/admin-key
  configs:
    - {source: settings, target: /run/highwater.toml}
  secrets: [cluster-secret, admin-key, tls.crt, tls.key]
  healthcheck:
    test: [CMD, highwater, health]
    interval: 2s
    timeout: 5s
    start_period: 15m
  restart: unless-stopped
  stop_grace_period: 45s
  cap_drop: [ALL]

services:
  node1:
    <<: *node
    ports: ["127.0.0.1:8441:8443"]
    volumes: ["node1:/var/lib/highwater"]
  node2:
    <<: *node
    ports: ["127.0.0.1:8442:8443"]
    volumes: ["node2:/var/lib/highwater"]
  node3:
    <<: *node
    ports: ["127.0.0.1:8443:8443"]
    volumes: ["node3:/var/lib/highwater"]

volumes:
  node1:
  node2:
  node3:

configs:
  settings: {file: ./highwater.toml}

secrets:
  cluster-secret: {file: ./secrets/cluster-secret}
  admin-key: {file: ./secrets/admin-key}
  tls.crt: {file: ./secrets/tls.crt}
  tls.key: {file: ./secrets/tls.key}
