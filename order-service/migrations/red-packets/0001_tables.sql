-- The tables of `order-service red-packets`. src/red_packets/packets.rs and wallet.rs describe their columns.

CREATE TABLE red_packets (
    order_id       VARCHAR(255) NOT NULL,
    id             VARCHAR(255) NOT NULL,
    user_id        VARCHAR(255) NOT NULL,
    state          VARCHAR(16)  NOT NULL,
    amount_minor   BIGINT       NOT NULL,
    currency       VARCHAR(255) NOT NULL,
    opened_minor   BIGINT       NOT NULL,
    left_minor     BIGINT       NOT NULL,
    returned_minor BIGINT       NOT NULL,
    owed_minor     BIGINT       NOT NULL,
    shares_left    BIGINT       NOT NULL,
    earned_ms      BIGINT       NOT NULL,
    expires_ms     BIGINT       NOT NULL,
    PRIMARY KEY (id)
);
CREATE INDEX red_packets_order_id ON red_packets (order_id);
CREATE INDEX red_packets_user_id ON red_packets (user_id);

CREATE TABLE wallet_entries (
    user_id      VARCHAR(255) NOT NULL,
    packet_id    VARCHAR(255) NOT NULL,
    reason       VARCHAR(16)  NOT NULL,
    amount_minor BIGINT       NOT NULL,
    currency     VARCHAR(255) NOT NULL,
    since_ms     BIGINT       NOT NULL,
    PRIMARY KEY (user_id, packet_id, reason)
);
