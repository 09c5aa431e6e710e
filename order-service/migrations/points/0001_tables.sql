-- The table of `order-service points`. src/points/ledger.rs describes its columns.

CREATE TABLE points_entries (
    id       VARCHAR(255) NOT NULL,
    order_id VARCHAR(255) NOT NULL,
    reason   VARCHAR(16)  NOT NULL,
    user_id  VARCHAR(255) NOT NULL,
    points   BIGINT       NOT NULL,
    since_ms BIGINT       NOT NULL,
    PRIMARY KEY (id)
);
CREATE INDEX points_entries_user_id ON points_entries (user_id);
