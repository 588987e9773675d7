# The service with PostgreSQL and three NATS servers. Set POSTGRES_PASSWORD and NATS_PASSWORD in the file `.env`.
x-service: &service
  build:
    context: .
    additional_contexts: { outbox: ../outbox }
  environment:
    DATABASE_URL: postgres://postgres:${POSTGRES_PASSWORD:?}@postgres/postgres
    NATS_URL: nats://service:${NATS_PASSWORD:?}@nats-1,nats://nats-2,nats://nats-3
  depends_on:
    postgres: { condition: service_healthy }

x-nats: &nats
  image: nats:2.12
  environment: { NATS_PASSWORD: "${NATS_PASSWORD:?}" }
  restart: unless-stopped

services:
  migrate:
    <<: *service
    command: [migrate]

  service:
    <<: *service
    ports: ["3000:3000"]
    restart: unless-stopped
    # Running handlers finish first.
    stop_grace_period: 40s
    depends_on:
      migrate: { condition: service_completed_successfully }

  postgres:
    image: postgres:18
    environment: { POSTGRES_PASSWORD: "${POSTGRES_PASSWORD:?}" }
    volumes: [postgres:/var/lib/postgresql]
    restart: unless-stopped
    healthcheck: { test: pg_isready -U postgres, interval: 1s, retries: 60 }

  nats-1:
    <<: *nats
    command: [--config, /nats.conf, --name, nats-1]
    volumes: ["./nats.conf:/nats.conf:ro", "nats-1:/data"]
  nats-2:
    <<: *nats
    command: [--config, /nats.conf, --name, nats-2]
    volumes: ["./nats.conf:/nats.conf:ro", "nats-2:/data"]
  nats-3:
    <<: *nats
    command: [--config, /nats.conf, --name, nats-3]
    volumes: ["./nats.conf:/nats.conf:ro", "nats-3:/data"]

volumes: { postgres: , nats-1: , nats-2: , nats-3: }
