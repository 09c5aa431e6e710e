-- The table of `order-service notifications`. src/notifications/sender.rs describes its columns.

CREATE TABLE notices (
    notice_key VARCHAR(255) NOT NULL,
    user_id    VARCHAR(255) NOT NULL,
    order_id   VARCHAR(255) NOT NULL,
    kind       VARCHAR(16)  NOT NULL,
    channel    VARCHAR(8)   NOT NULL,
    text       VARCHAR(255) NOT NULL,
    sent_ms    BIGINT       NOT NULL,
    PRIMARY KEY (notice_key)
);
CREATE INDEX notices_user_id ON notices (user_id);
