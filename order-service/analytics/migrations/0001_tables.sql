-- The tables of the analytics store. src/tables.rs describes their columns.
-- is_stale marks the rows that a running copy has not written yet.

CREATE TABLE seen_orders (
    id             VARCHAR(255) NOT NULL,
    user_id        VARCHAR(255) NOT NULL,
    sale_id        VARCHAR(255),
    state          VARCHAR(255) NOT NULL,
    currency       VARCHAR(255) NOT NULL,
    amount_minor   BIGINT       NOT NULL,
    discount_minor BIGINT       NOT NULL,
    created_ms     BIGINT       NOT NULL,
    paid_ms        BIGINT,
    refunded_ms    BIGINT,
    is_stale       BOOLEAN      NOT NULL DEFAULT FALSE,
    PRIMARY KEY (id)
);
CREATE INDEX seen_orders_paid_ms ON seen_orders (paid_ms);

CREATE TABLE seen_items (
    order_id         VARCHAR(255) NOT NULL,
    product          VARCHAR(255) NOT NULL,
    quantity         BIGINT       NOT NULL,
    unit_price_minor BIGINT       NOT NULL,
    is_stale         BOOLEAN      NOT NULL DEFAULT FALSE,
    PRIMARY KEY (order_id, product)
);

CREATE TABLE feed_progress (
    id            INTEGER      NOT NULL,
    reader        VARCHAR(255) NOT NULL,
    source        TEXT         NOT NULL,
    position      TEXT,
    complete_ms   BIGINT       NOT NULL,
    version       BIGINT       NOT NULL,
    last_sequence BIGINT       NOT NULL,
    PRIMARY KEY (id)
);

CREATE TABLE store_progress (
    id            INTEGER NOT NULL,
    last_sequence BIGINT  NOT NULL,
    has_gap       BOOLEAN NOT NULL,
    PRIMARY KEY (id)
);
