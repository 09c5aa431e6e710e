-- The tables of txn-sdk on SQLite. Copy this file into your own migrations, or let the SDK run it.
-- Running it twice changes nothing. Keys are binary, so that no collation makes two of them equal.

-- One row for each half message or set, written inside its transaction, or a tombstone that a checkback wrote. group_id is a
-- hash of the producer group, and tx_id begins with the time. A relay's marker has the keys of each row, separated by the byte 1.
CREATE TABLE IF NOT EXISTS checkback_marker (
    group_id     INTEGER NOT NULL,
    state        INTEGER NOT NULL,
    tx_id        BLOB    NOT NULL PRIMARY KEY,
    topic        TEXT    NOT NULL,
    message_keys BLOB    NOT NULL DEFAULT x''
) WITHOUT ROWID;

-- One row for each producer group: markers older than its horizon may have been deleted.
CREATE TABLE IF NOT EXISTS checkback_cleaned (
    producer_group BLOB    NOT NULL PRIMARY KEY,
    horizon_ms     INTEGER NOT NULL
) WITHOUT ROWID;

-- One row for each order key: its last message and its queue. The time is in hours, so that few updates change the index.
-- pending_tx_id is the last message if its marker exists: a cancelled call may have stopped right after that insert.
CREATE TABLE IF NOT EXISTS checkback_order (
    group_id      INTEGER NOT NULL,
    updated_hour  INTEGER NOT NULL,
    topic         BLOB    NOT NULL,
    order_key     BLOB    NOT NULL,
    last_tx_id    BLOB    NOT NULL DEFAULT x'',
    pending_tx_id BLOB,
    home          BLOB    NOT NULL DEFAULT x'',
    PRIMARY KEY (group_id, topic, order_key)
) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS checkback_order_age ON checkback_order (updated_hour, group_id);

-- One row for each topic that a producer group orders with half messages. The outbox takes no order key for such a topic.
CREATE TABLE IF NOT EXISTS checkback_direct_topic (
    producer_group TEXT NOT NULL,
    topic          TEXT NOT NULL,
    PRIMARY KEY (producer_group, topic)
) WITHOUT ROWID;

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

-- How long the relay keeps the inbox rows of a consumer group. A group without a row has seven days.
CREATE TABLE IF NOT EXISTS checkback_inbox_group (
    consumer_group BLOB    NOT NULL PRIMARY KEY,
    retention_ms   INTEGER NOT NULL
) WITHOUT ROWID;

-- One row for each message that waits for the relay. Services insert the columns up to order_key.
-- SQLite has one writer at a time, so the numbers are in commit order without a lock.
-- The relay sets state to 'rejected', or to what the row waits for, so that its poll reads only the rows that are ready.
CREATE TABLE IF NOT EXISTS checkback_outbox (
    topic          TEXT    NOT NULL,
    body           BLOB,
    body_text      TEXT,
    producer_group TEXT    NOT NULL DEFAULT 'default',
    tag            TEXT,
    message_keys   TEXT,
    properties     TEXT,
    delay_ms       INTEGER,
    order_key      TEXT,
    seq            INTEGER PRIMARY KEY AUTOINCREMENT,
    id             TEXT    NOT NULL DEFAULT (lower(hex(randomblob(16)))),
    created_ms     INTEGER NOT NULL DEFAULT (CAST((julianday('now') - 2440587.5) * 86400000 AS INTEGER)),
    state          TEXT    NOT NULL DEFAULT 'ready',
    last_error     TEXT,
    CONSTRAINT checkback_topic_is_valid CHECK (length(topic) > 0 AND topic NOT GLOB '*[^a-zA-Z0-9_%|-]*'),
    CONSTRAINT checkback_group_is_valid CHECK (length(producer_group) > 0 AND producer_group NOT GLOB '*[^a-zA-Z0-9_%|-]*'),
    CONSTRAINT checkback_body_has_1_byte_to_4_mib CHECK (length(CAST(coalesce(body, body_text, '') AS BLOB)) BETWEEN 1 AND 4194304),
    CONSTRAINT checkback_properties_are_a_json_object
        CHECK (properties IS NULL OR (json_valid(properties) AND json_type(properties) = 'object')),
    CONSTRAINT checkback_order_key_has_1_to_128_bytes CHECK (length(CAST(order_key AS BLOB)) BETWEEN 1 AND 128),
    CONSTRAINT checkback_names_are_text CHECK (typeof(producer_group) = 'text' AND typeof(topic) = 'text' AND typeof(order_key) <> 'blob'),
    CONSTRAINT checkback_times_are_integers CHECK (typeof(created_ms) = 'integer' AND typeof(delay_ms) IN ('null', 'integer')),
    CONSTRAINT checkback_delay_excludes_order_key CHECK (delay_ms <= 0 OR order_key IS NULL)
);
CREATE INDEX IF NOT EXISTS checkback_outbox_state ON checkback_outbox (producer_group, state, seq);
CREATE INDEX IF NOT EXISTS checkback_outbox_order ON checkback_outbox (order_key, topic, producer_group, seq) WHERE order_key IS NOT NULL;
CREATE TRIGGER IF NOT EXISTS checkback_topic_is_not_direct BEFORE INSERT ON checkback_outbox WHEN NEW.order_key IS NOT NULL
    AND EXISTS (SELECT 1 FROM checkback_direct_topic WHERE producer_group = NEW.producer_group AND topic = NEW.topic)
    BEGIN SELECT RAISE(ABORT, 'checkback_topic_is_not_direct: the producer group orders this topic with half messages, so the outbox takes no order key for it: stop those producers, and run `mq outbox switch-topic`'); END;

-- One row for each producer group: the relay that publishes its outbox rows.
CREATE TABLE IF NOT EXISTS checkback_lease (
    producer_group TEXT    NOT NULL PRIMARY KEY,
    holder         BLOB    NOT NULL,
    until_ms       INTEGER NOT NULL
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
