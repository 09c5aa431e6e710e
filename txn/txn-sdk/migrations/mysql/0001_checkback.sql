-- The tables of txn-sdk on MySQL and MariaDB. Copy this file into your own migrations, or let the SDK run it.
-- Running it twice changes nothing. Keys are binary, so that no collation makes two of them equal.

-- One row for each transaction, written inside it, or a tombstone that a checkback wrote.
CREATE TABLE IF NOT EXISTS checkback_marker (
    tx_id          VARBINARY(16)  NOT NULL PRIMARY KEY,
    producer_group VARCHAR(255)   NOT NULL,
    topic          VARCHAR(255)   NOT NULL,
    state          BIGINT         NOT NULL,
    mode           BIGINT         NOT NULL,
    created_ms     BIGINT         NOT NULL,
    message_keys   VARBINARY(255) NOT NULL DEFAULT ''
) ENGINE=InnoDB CHARACTER SET utf8mb4;

-- One row for each producer group: markers older than its horizon may have been deleted.
CREATE TABLE IF NOT EXISTS checkback_cleaned (
    producer_group VARBINARY(255) NOT NULL PRIMARY KEY,
    horizon_ms     BIGINT         NOT NULL
) ENGINE=InnoDB;

-- One row for each order key: its last message and its queue. The time is in hours, so that few updates change the index.
CREATE TABLE IF NOT EXISTS checkback_order (
    producer_group VARBINARY(255)  NOT NULL,
    topic          VARBINARY(255)  NOT NULL,
    order_key      VARBINARY(128)  NOT NULL,
    last_tx_id     VARBINARY(16)   NOT NULL DEFAULT '',
    home           VARBINARY(1024) NOT NULL DEFAULT '',
    updated_hour   BIGINT          NOT NULL,
    PRIMARY KEY (producer_group, topic, order_key),
    INDEX checkback_order_age (updated_hour, producer_group)
) ENGINE=InnoDB ROW_FORMAT=DYNAMIC;

-- One row for each message whose effect is in this database. subscription_id is a hash of the consumer group and the topic.
-- Only a row with a business key has a message_id.
CREATE TABLE IF NOT EXISTS checkback_inbox (
    subscription_id BIGINT        NOT NULL,
    created_ms      BIGINT        NOT NULL,
    born_ms         BIGINT        NOT NULL,
    row_key         VARBINARY(64) NOT NULL PRIMARY KEY,
    message_id      VARBINARY(1024),
    INDEX checkback_inbox_age (subscription_id, created_ms)
) ENGINE=InnoDB;

-- One row for each consumer group and topic whose inbox was cleaned: messages born before the horizon may have lost their
-- rows, and are rejected. An operator lets them pass until allow_until_ms.
CREATE TABLE IF NOT EXISTS checkback_inbox_horizon (
    subscription_id BIGINT NOT NULL PRIMARY KEY,
    horizon_ms      BIGINT NOT NULL,
    allow_until_ms  BIGINT NOT NULL DEFAULT 0
) ENGINE=InnoDB;

-- How long the checker keeps the inbox rows of a consumer group. A group without a row has seven days.
CREATE TABLE IF NOT EXISTS checkback_inbox_group (
    consumer_group VARBINARY(255) NOT NULL PRIMARY KEY,
    retention_ms   BIGINT         NOT NULL
) ENGINE=InnoDB;

-- One row for each message that waits for a broker.
CREATE TABLE IF NOT EXISTS checkback_outbox (
    tx_id          VARBINARY(16)  NOT NULL PRIMARY KEY,
    producer_group VARBINARY(255) NOT NULL,
    topic          VARBINARY(255) NOT NULL,
    properties     BLOB           NOT NULL,
    body           LONGBLOB       NOT NULL,
    flag           BIGINT         NOT NULL,
    due_ms         BIGINT         NOT NULL,
    attempts       BIGINT         NOT NULL,
    INDEX checkback_outbox_order (producer_group, topic, tx_id)
) ENGINE=InnoDB ROW_FORMAT=DYNAMIC;

-- One row for each producer group and topic: the instance that relays its outbox.
CREATE TABLE IF NOT EXISTS checkback_lease (
    producer_group VARBINARY(255) NOT NULL,
    topic          VARBINARY(255) NOT NULL,
    holder         VARBINARY(16)  NOT NULL,
    until_ms       BIGINT         NOT NULL,
    PRIMARY KEY (producer_group, topic)
) ENGINE=InnoDB;

-- One row: the name of this database, which travels with its half messages.
CREATE TABLE IF NOT EXISTS checkback_database (
    one BIGINT        NOT NULL PRIMARY KEY,
    id  VARBINARY(16) NOT NULL
) ENGINE=InnoDB;

-- One row: the number of the last of these files that has run. The SDK inserts and deletes another row to flush earlier commits.
CREATE TABLE IF NOT EXISTS checkback_schema (
    one     BIGINT NOT NULL PRIMARY KEY,
    version BIGINT NOT NULL
) ENGINE=InnoDB;

INSERT INTO checkback_schema (one, version) VALUES (1, 1) ON DUPLICATE KEY UPDATE one = one;
