-- The tables of txn-sdk on PostgreSQL. Copy this file into your own migrations, or let the SDK run it.
-- Running it twice changes nothing. Keys are binary, so that no collation makes two of them equal.

-- One row for each transaction, written inside it, or a tombstone that a checkback wrote.
CREATE TABLE IF NOT EXISTS checkback_marker (
    tx_id          BYTEA  NOT NULL PRIMARY KEY,
    producer_group TEXT   NOT NULL,
    topic          TEXT   NOT NULL,
    state          BIGINT NOT NULL,
    mode           BIGINT NOT NULL,
    created_ms     BIGINT NOT NULL,
    message_keys   BYTEA  NOT NULL DEFAULT ''
);

-- One row for each producer group: markers older than its horizon may have been deleted.
CREATE TABLE IF NOT EXISTS checkback_cleaned (
    producer_group BYTEA  NOT NULL PRIMARY KEY,
    horizon_ms     BIGINT NOT NULL
);

-- One row for each order key: its last message and its queue. The time is in hours, so that few updates change the index.
CREATE TABLE IF NOT EXISTS checkback_order (
    producer_group BYTEA  NOT NULL,
    topic          BYTEA  NOT NULL,
    order_key      BYTEA  NOT NULL,
    last_tx_id     BYTEA  NOT NULL DEFAULT '',
    home           BYTEA  NOT NULL DEFAULT '',
    updated_hour   BIGINT NOT NULL,
    PRIMARY KEY (producer_group, topic, order_key)
) WITH (fillfactor = 80);
CREATE INDEX IF NOT EXISTS checkback_order_age ON checkback_order (updated_hour, producer_group);

-- One row for each message whose effect is in this database. subscription_id is a hash of the consumer group and the topic.
-- Only a row with a business key has a message_id.
CREATE TABLE IF NOT EXISTS checkback_inbox (
    subscription_id BIGINT NOT NULL,
    created_ms      BIGINT NOT NULL,
    born_ms         BIGINT NOT NULL,
    row_key         BYTEA  NOT NULL PRIMARY KEY,
    message_id      BYTEA
) WITH (autovacuum_vacuum_scale_factor = 0.05);
CREATE INDEX IF NOT EXISTS checkback_inbox_age ON checkback_inbox (subscription_id, created_ms);

-- One row for each consumer group and topic whose inbox was cleaned: messages born before the horizon may have lost their
-- rows, and are rejected. An operator lets them pass until allow_until_ms.
CREATE TABLE IF NOT EXISTS checkback_inbox_horizon (
    subscription_id BIGINT NOT NULL PRIMARY KEY,
    horizon_ms      BIGINT NOT NULL,
    allow_until_ms  BIGINT NOT NULL DEFAULT 0
);

-- How long the checker keeps the inbox rows of a consumer group. A group without a row has seven days.
CREATE TABLE IF NOT EXISTS checkback_inbox_group (
    consumer_group BYTEA  NOT NULL PRIMARY KEY,
    retention_ms   BIGINT NOT NULL
);

-- One row for each message that waits for a broker.
CREATE TABLE IF NOT EXISTS checkback_outbox (
    tx_id          BYTEA  NOT NULL PRIMARY KEY,
    producer_group BYTEA  NOT NULL,
    topic          BYTEA  NOT NULL,
    properties     BYTEA  NOT NULL,
    body           BYTEA  NOT NULL,
    flag           BIGINT NOT NULL,
    due_ms         BIGINT NOT NULL,
    attempts       BIGINT NOT NULL
);
CREATE INDEX IF NOT EXISTS checkback_outbox_order ON checkback_outbox (producer_group, topic, tx_id);

-- One row for each producer group and topic: the instance that relays its outbox.
CREATE TABLE IF NOT EXISTS checkback_lease (
    producer_group BYTEA  NOT NULL,
    topic          BYTEA  NOT NULL,
    holder         BYTEA  NOT NULL,
    until_ms       BIGINT NOT NULL,
    PRIMARY KEY (producer_group, topic)
);

-- One row: the name of this database, which travels with its half messages.
CREATE TABLE IF NOT EXISTS checkback_database (
    one BIGINT NOT NULL PRIMARY KEY CHECK (one = 1),
    id  BYTEA  NOT NULL
);

-- Inserts a marker for the Rust SDK. It fails if the commit would not be durable, or if $8 is the id of another database.
CREATE OR REPLACE PROCEDURE checkback_mark(BYTEA, TEXT, TEXT, BIGINT, BIGINT, BIGINT, BYTEA, BYTEA) LANGUAGE plpgsql AS 'BEGIN
    INSERT INTO checkback_marker (tx_id, producer_group, topic, state, mode, created_ms, message_keys) VALUES ($1, $2, $3,
        CASE WHEN current_setting(''fsync'') = ''on'' AND set_config(''synchronous_commit'',
            CASE current_setting(''synchronous_commit'') WHEN ''remote_apply'' THEN ''remote_apply'' ELSE ''on'' END, true) <> ''off''
        THEN $4 END,
        $5, (SELECT $6 FROM checkback_database WHERE id = $8), $7); END';

-- One row: the number of the last of these files that has run.
CREATE TABLE IF NOT EXISTS checkback_schema (
    one     BIGINT NOT NULL PRIMARY KEY CHECK (one = 1),
    version BIGINT NOT NULL
);

INSERT INTO checkback_schema (one, version) VALUES (1, 1) ON CONFLICT (one) DO NOTHING;
