# Three nodes on one machine, to try Quorate. docs/install.md has more.
#
#   for name in APP_PASSWORD TOKEN_N2 TOKEN_N3; do echo "QUORATE_$name=$(openssl rand -hex 16)"; done > .env
#   docker build -f Dockerfile.postgres -t quorate .
#   docker compose up --detach --wait
#   docker compose exec n1 quorate status
#
# A node reads its variables only when its volume is empty, except for its share of the memory.

x-node: &node
  image: ${QUORATE_IMAGE:-quorate}
  restart: unless-stopped
  stop_grace_period: 2m
  # Parallel queries need more than Docker's 64 MB.
  shm_size: 256m

services:
  n1:
    <<: *node
    hostname: n1
    environment:
      QUORATE_ID: n1
      QUORATE_ADDRESS: n1
      QUORATE_ZONE: a
      QUORATE_NAMES: localhost
      QUORATE_NODE_MEMORY: ${QUORATE_NODE_MEMORY:-1GB}
      QUORATE_INIT: cluster
      # If n1 loses its volume, it makes no second cluster while one of these runs.
      QUORATE_PEERS: n2,n3
      # Then it joins them, with a token of "quorate node replace n1" in .env.
      QUORATE_JOIN: ${QUORATE_TOKEN_N1:+n2,n3}
      QUORATE_TOKEN: ${QUORATE_TOKEN_N1:-}
      QUORATE_TOKENS: ${QUORATE_TOKEN_N2:?see the top of compose.yaml},${QUORATE_TOKEN_N3}
      QUORATE_APP_PASSWORD: ${QUORATE_APP_PASSWORD:?see the top of compose.yaml}
      QUORATE_BACKUP: /var/backups/quorate
    ports: ["127.0.0.1:${QUORATE_PORT_N1:-5441}:5432"]
    volumes: ["n1:/var/lib/quorate", "backups:/var/backups/quorate"]

  n2:
    <<: *node
    hostname: n2
    environment:
      QUORATE_ID: n2
      QUORATE_ADDRESS: n2
      QUORATE_ZONE: b
      QUORATE_NAMES: localhost
      QUORATE_NODE_MEMORY: ${QUORATE_NODE_MEMORY:-1GB}
      QUORATE_JOIN: n1,n3
      QUORATE_TOKEN: ${QUORATE_TOKEN_N2:?see the top of compose.yaml}
    ports: ["127.0.0.1:${QUORATE_PORT_N2:-5442}:5432"]
    volumes: ["n2:/var/lib/quorate", "backups:/var/backups/quorate"]

  n3:
    <<: *node
    hostname: n3
    environment:
      QUORATE_ID: n3
      QUORATE_ADDRESS: n3
      QUORATE_ZONE: c
      QUORATE_NAMES: localhost
      QUORATE_NODE_MEMORY: ${QUORATE_NODE_MEMORY:-1GB}
      QUORATE_JOIN: n1,n2
      QUORATE_TOKEN: ${QUORATE_TOKEN_N3:?see the top of compose.yaml}
    ports: ["127.0.0.1:${QUORATE_PORT_N3:-5443}:5432"]
    volumes: ["n3:/var/lib/quorate", "backups:/var/backups/quorate"]

volumes:
  n1:
  n2:
  n3:
  backups:
