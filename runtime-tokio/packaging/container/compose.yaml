# A three-node cluster on one machine. See docs/guides/containers.md.
#
#   (umask 077; echo "QUORATE_SECRET=$(openssl rand -hex 32)" >> .env)
#   docker compose up --detach --wait
name: quorate

x-node: &node
  image: ${QUORATE_IMAGE:?set it to the name and tag of the image}
  command: [up, --bootstrap, "3", --join, "n1,n2,n3", --secret-file, /run/secrets/cluster]
  secrets: [cluster]
  restart: unless-stopped
  stop_grace_period: 30s
  cap_drop: [ALL]
  security_opt: [no-new-privileges]
  healthcheck:
    test: [CMD, /quorate, doctor]
    interval: 10s
    start_period: 1m

services:
  n1:
    <<: *node
    environment: {QUORATE_NODE_NAME: n1, QUORATE_ADVERTISE: n1}
    volumes: ["n1:/data"]
    ports: ["127.0.0.1:4481:4480"]
  n2:
    <<: *node
    environment: {QUORATE_NODE_NAME: n2, QUORATE_ADVERTISE: n2}
    volumes: ["n2:/data"]
    ports: ["127.0.0.1:4482:4480"]
  n3:
    <<: *node
    environment: {QUORATE_NODE_NAME: n3, QUORATE_ADVERTISE: n3}
    volumes: ["n3:/data"]
    ports: ["127.0.0.1:4483:4480"]

volumes:
  n1:
  n2:
  n3:

secrets:
  # Not from a file, which would keep its owner and be unreadable for the image's user.
  cluster:
    environment: QUORATE_SECRET
