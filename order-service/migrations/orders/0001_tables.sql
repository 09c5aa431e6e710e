-- The tables of `order-service serve`. src/orders/tables.rs describes their columns.

CREATE TABLE users (
    id            VARCHAR(255) NOT NULL,
    password_hash VARCHAR(255) NOT NULL,
    created_ms    BIGINT       NOT NULL,
    PRIMARY KEY (id)
);

CREATE TABLE products (
    id            VARCHAR(255) NOT NULL,
    name          VARCHAR(255) NOT NULL,
    price_minor   BIGINT       NOT NULL,
    currency      VARCHAR(255) NOT NULL,
    total_units   BIGINT       NOT NULL,
    ordered_units BIGINT       NOT NULL,
    PRIMARY KEY (id),
    CHECK (ordered_units >= 0)
);

CREATE TABLE coupons (
    id           VARCHAR(255) NOT NULL,
    user_id      VARCHAR(255) NOT NULL,
    amount_minor BIGINT       NOT NULL,
    currency     VARCHAR(255) NOT NULL,
    expires_ms   BIGINT       NOT NULL,
    order_id     VARCHAR(255),
    earned_by    VARCHAR(255) NOT NULL,
    PRIMARY KEY (id),
    UNIQUE (earned_by)
);
CREATE INDEX coupons_user_id ON coupons (user_id);

CREATE TABLE orders (
    id             VARCHAR(255) NOT NULL,
    user_id        VARCHAR(255) NOT NULL,
    sale_id        VARCHAR(255),
    coupon_id      VARCHAR(255),
    units          BIGINT       NOT NULL,
    amount_minor   BIGINT       NOT NULL,
    discount_minor BIGINT       NOT NULL,
    currency       VARCHAR(255) NOT NULL,
    state          VARCHAR(16)  NOT NULL,
    tracking_id    VARCHAR(255),
    created_ms     BIGINT       NOT NULL,
    paid_ms        BIGINT,
    shipped_ms     BIGINT,
    completed_ms   BIGINT,
    closed_ms      BIGINT,
    refunding_ms   BIGINT,
    refunded_ms    BIGINT,
    returning_ms   BIGINT,
    returned_ms    BIGINT,
    close_reason   VARCHAR(16),
    PRIMARY KEY (id),
    UNIQUE (sale_id, user_id)
);
-- Each new order reads the unpaid orders of its buyer.
CREATE INDEX orders_user_id_state ON orders (user_id, state);

CREATE TABLE order_items (
    order_id         VARCHAR(255) NOT NULL,
    product          VARCHAR(255) NOT NULL,
    quantity         BIGINT       NOT NULL,
    unit_price_minor BIGINT       NOT NULL,
    PRIMARY KEY (order_id, product)
);

CREATE TABLE idempotency_keys (
    user_id         VARCHAR(255) NOT NULL,
    idempotency_key VARCHAR(255) NOT NULL,
    request_sha256  VARCHAR(255) NOT NULL,
    reply           TEXT         NOT NULL,
    created_ms      BIGINT       NOT NULL,
    PRIMARY KEY (user_id, idempotency_key)
);
CREATE INDEX idempotency_keys_created_ms ON idempotency_keys (created_ms);

CREATE TABLE payments (
    id              VARCHAR(255) NOT NULL,
    order_id        VARCHAR(255) NOT NULL,
    gateway_id      VARCHAR(255) NOT NULL,
    method          VARCHAR(255) NOT NULL,
    amount_minor    BIGINT       NOT NULL,
    currency        VARCHAR(255) NOT NULL,
    state           VARCHAR(16)  NOT NULL,
    pays_order      BOOLEAN      NOT NULL,
    failure         TEXT,
    refunded_minor  BIGINT       NOT NULL,
    refund_version  BIGINT       NOT NULL,
    refund_failures BIGINT       NOT NULL,
    refund_attempts BIGINT       NOT NULL,
    created_ms      BIGINT       NOT NULL,
    updated_ms      BIGINT       NOT NULL,
    PRIMARY KEY (id),
    UNIQUE (gateway_id)
);
CREATE INDEX payments_order_id ON payments (order_id);
-- Each reconciliation looks for the few refunds that are due.
CREATE INDEX payments_state ON payments (state);

CREATE TABLE reconciliation_cursor (
    id       BIGINT NOT NULL,
    since_ms BIGINT NOT NULL,
    PRIMARY KEY (id)
);

CREATE TABLE sales (
    id               VARCHAR(255) NOT NULL,
    product          VARCHAR(255) NOT NULL,
    unit_price_minor BIGINT       NOT NULL,
    currency         VARCHAR(255) NOT NULL,
    per_user         BIGINT       NOT NULL,
    initial_units    BIGINT       NOT NULL,
    added_units      BIGINT       NOT NULL,
    left_units       BIGINT       NOT NULL,
    holds_stock      BOOLEAN      NOT NULL,
    epoch            BIGINT       NOT NULL,
    revision         BIGINT       NOT NULL,
    created_ms       BIGINT       NOT NULL,
    starts_ms        BIGINT,
    ends_ms          BIGINT,
    started_ms       BIGINT,
    stopped_ms       BIGINT,
    PRIMARY KEY (id),
    CHECK (left_units >= 0)
);

CREATE TABLE top_ups (
    sale_id         VARCHAR(255) NOT NULL,
    idempotency_key VARCHAR(255) NOT NULL,
    units           BIGINT       NOT NULL,
    created_ms      BIGINT       NOT NULL,
    PRIMARY KEY (sale_id, idempotency_key)
);

CREATE TABLE purchases (
    id         VARCHAR(255) NOT NULL,
    sale_id    VARCHAR(255) NOT NULL,
    user_id    VARCHAR(255) NOT NULL,
    rejection  VARCHAR(255),
    created_ms BIGINT       NOT NULL,
    PRIMARY KEY (id)
);
