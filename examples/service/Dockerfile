# Without Compose: docker build --build-context outbox=../outbox .
FROM rust:1.100-slim-bookworm AS build
COPY --from=outbox . /outbox
WORKDIR /service
COPY . .
RUN cargo build --release

FROM debian:bookworm-slim
COPY --from=build /service/target/release/my-service /usr/local/bin/
# For TLS to NATS.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
USER nobody
ENV LISTEN=0.0.0.0:3000
EXPOSE 3000
ENTRYPOINT ["my-service"]
