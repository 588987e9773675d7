-- `effects` has no unique key, so that a second effect is visible.
CREATE TABLE orders (id BIGSERIAL PRIMARY KEY, library TEXT NOT NULL);
CREATE TABLE effects (
    consumer TEXT NOT NULL,
    order_id BIGINT NOT NULL,
    correlation_id TEXT NOT NULL,
    written_at TIMESTAMPTZ NOT NULL DEFAULT now()
);
