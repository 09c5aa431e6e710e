-- The tables of txn-sdk on SQLite. Copy this file into your own migrations, or let the SDK run it.
-- Running it twice changes nothing. Keys are binary, so that no collation makes two of them equal.

-- One row for each transaction, written inside it, or a tombstone that a checkback wrote.
CREATE TABLE IF NOT EXISTS checkback_marker (
    tx_id          BLOB    NOT NULL PRIMARY KEY,
    producer_group TEXT    NOT NULL,
    topic          TEXT    NOT NULL,
    state          INTEGER NOT NULL,
    mode           INTEGER NOT NULL,
    created_ms     INTEGER NOT NULL,
    message_keys   BLOB    NOT NULL DEFAULT x''
) WITHOUT ROWID;

-- One row for each producer group: markers older than its horizon may have been deleted.
CREATE TABLE IF NOT EXISTS checkback_cleaned (
    producer_group BLOB    NOT NULL PRIMARY KEY,
    horizon_ms     INTEGER NOT NULL
) WITHOUT ROWID;

-- One row for each order key: its last message and its queue. The time is in hours, so that few updates change the index.
-- pending_tx_id is the last message if its marker exists: a cancelled call may have stopped right after that insert.
CREATE TABLE IF NOT EXISTS checkback_order (
    producer_group BLOB    NOT NULL,
    topic          BLOB    NOT NULL,
    order_key      BLOB    NOT NULL,
    last_tx_id     BLOB    NOT NULL DEFAULT x'',
    pending_tx_id  BLOB,
    home           BLOB    NOT NULL DEFAULT x'',
    updated_hour   INTEGER NOT NULL,
    PRIMARY KEY (producer_group, topic, order_key)
) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS checkback_order_age ON checkback_order (updated_hour, producer_group);

-- One row for each message whose effect is in this database. subscription_id is a hash of the consumer group and the topic.
-- Only a row with a business key has a message_id.
CREATE TABLE IF NOT EXISTS checkback_inbox (
    subscription_id INTEGER NOT NULL,
    created_ms      INTEGER NOT NULL,
    born_ms         INTEGER NOT NULL,
    row_key         BLOB    NOT NULL PRIMARY KEY,
    message_id      BLOB
) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS checkback_inbox_age ON checkback_inbox (subscription_id, created_ms);

-- One row for each consumer group and topic whose inbox was cleaned: messages born before the horizon may have lost their
-- rows, and are rejected. An operator lets them pass until allow_until_ms.
CREATE TABLE IF NOT EXISTS checkback_inbox_horizon (
    subscription_id INTEGER NOT NULL PRIMARY KEY,
    horizon_ms      INTEGER NOT NULL,
    allow_until_ms  INTEGER NOT NULL DEFAULT 0
) WITHOUT ROWID;

-- How long the checker keeps the inbox rows of a consumer group. A group without a row has seven days.
CREATE TABLE IF NOT EXISTS checkback_inbox_group (
    consumer_group BLOB    NOT NULL PRIMARY KEY,
    retention_ms   INTEGER NOT NULL
) WITHOUT ROWID;

-- One row for each message that waits for a broker.
CREATE TABLE IF NOT EXISTS checkback_outbox (
    tx_id          BLOB    NOT NULL PRIMARY KEY,
    producer_group BLOB    NOT NULL,
    topic          BLOB    NOT NULL,
    properties     BLOB    NOT NULL,
    body           BLOB    NOT NULL,
    flag           INTEGER NOT NULL,
    due_ms         INTEGER NOT NULL,
    attempts       INTEGER NOT NULL
);
CREATE INDEX IF NOT EXISTS checkback_outbox_order ON checkback_outbox (producer_group, topic, tx_id);

-- One row for each producer group and topic: the instance that relays its outbox.
CREATE TABLE IF NOT EXISTS checkback_lease (
    producer_group BLOB    NOT NULL,
    topic          BLOB    NOT NULL,
    holder         BLOB    NOT NULL,
    until_ms       INTEGER NOT NULL,
    PRIMARY KEY (producer_group, topic)
) WITHOUT ROWID;

-- One row: the name of this database, which travels with its half messages.
CREATE TABLE IF NOT EXISTS checkback_database (
    one INTEGER NOT NULL PRIMARY KEY CHECK (one = 1),
    id  BLOB    NOT NULL
);

-- One row: the number of the last of these files that has run.
CREATE TABLE IF NOT EXISTS checkback_schema (
    one     INTEGER NOT NULL PRIMARY KEY CHECK (one = 1),
    version INTEGER NOT NULL
);

INSERT INTO checkback_schema (one, version) VALUES (1, 1) ON CONFLICT (one) DO NOTHING;
