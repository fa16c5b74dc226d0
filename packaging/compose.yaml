# One node for development, without TLS and logins. Build the image first: docker build --file Containerfile --tag tidelog .
#
#                     other services of this file    your machine
#   Kafka             tidelog:9092                   localhost:9092
#   HTTP, console     http://tidelog:7403            http://localhost:7403
services:
  tidelog:
    image: tidelog
    pull_policy: never
    environment:
      TIDELOG_DEVELOPMENT: "true"
      # A Kafka client connects to the address that its listener advertises. So each network needs a listener of its own.
      TIDELOG_KAFKA_LISTEN: containers=0.0.0.0:9092,host=0.0.0.0:9094
      TIDELOG_KAFKA_ADVERTISE: containers=tidelog:9092,host=127.0.0.1:9092
      TIDELOG_ADMIN_HOSTS: tidelog
    ports:
      - 127.0.0.1:9092:9094
      - 127.0.0.1:7403:7403
    volumes:
      - data:/var/lib/tidelog
    # More than `stop_seconds`.
    stop_grace_period: 30s
    # For `depends_on: {tidelog: {condition: service_healthy}}`.
    healthcheck:
      test: [CMD, tidelog, channel, list]
      interval: 5s
      start_period: 60s

volumes:
  data:
