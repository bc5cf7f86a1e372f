# A demonstration on one machine: RabbitMQ, the API, a bridge and three peers. See docs/operate/containers.md.
# Nothing here is authenticated or encrypted, so keep the published ports on loopback.
name: grapevine

x-grapevine: &grapevine
  build:
    context: ..
    dockerfile: packaging/Containerfile
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  restart: unless-stopped

x-broker-client: &broker-client
  environment:
    GRAPEVINE_AMQP_URL: amqp://guest:guest@rabbitmq:5672/%2f
  depends_on:
    rabbitmq:
      condition: service_healthy

x-peer: &peer
  <<: *grapevine
  environment:
    GRAPEVINE_PORT: "9001"
    GRAPEVINE_EXPORT: /var/lib/grapevine/files
    GRAPEVINE_ALLOW_UNAUTHENTICATED: "true"

services:
  rabbitmq:
    image: docker.io/library/rabbitmq:3-management
    # RabbitMQ stores its queues under the host name.
    hostname: rabbitmq
    ports: ["127.0.0.1:15672:15672"]
    volumes: ["rabbitmq:/var/lib/rabbitmq"]
    restart: unless-stopped
    healthcheck:
      # rabbitmq-diagnostics, run as root during startup, can create an Erlang cookie that the broker cannot read.
      test: [CMD, bash, -c, "exec 3<>/dev/tcp/127.0.0.1/5672"]
      interval: 5s
      start_period: 2m

  api:
    <<: [*grapevine, *broker-client]
    hostname: api
    command: serve --allow-unauthenticated --peers 0 --no-bridge --peer peer1:9001
    ports: ["127.0.0.1:8000:8000"]
    volumes: ["api:/var/lib/grapevine"]

  bridge:
    <<: [*grapevine, *broker-client]
    hostname: bridge
    command: bridge --peer peer1:9001 --peer peer2:9001
    volumes: ["bridge:/var/lib/grapevine"]

  peer1:
    <<: *peer
    hostname: peer1
    command: peer
    volumes: ["peer1:/var/lib/grapevine"]

  peer2:
    <<: *peer
    hostname: peer2
    command: peer --peer peer1:9001
    volumes: ["peer2:/var/lib/grapevine"]

  peer3:
    <<: *peer
    hostname: peer3
    command: peer --peer peer2:9001
    volumes: ["peer3:/var/lib/grapevine"]

volumes:
  rabbitmq:
  api:
  bridge:
  peer1:
  peer2:
  peer3:
