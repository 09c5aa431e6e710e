-- The tables of txn-sdk on PostgreSQL. Copy this file into your own migrations, or let the SDK run it.
-- Running it twice changes nothing. Keys are binary, so that no collation makes two of them equal.

-- One row for each half message or set, written inside its transaction, or a tombstone that a checkback wrote. group_id is a
-- hash of the producer group, and tx_id begins with the time. A relay's marker has the keys of each row, separated by the byte 1.
CREATE TABLE IF NOT EXISTS checkback_marker (
    group_id     INTEGER  NOT NULL,
    state        SMALLINT NOT NULL,
    tx_id        BYTEA    NOT NULL PRIMARY KEY,
    topic        TEXT     NOT NULL,
    message_keys BYTEA    NOT NULL DEFAULT ''
);

-- One row for each producer group: markers older than its horizon may have been deleted.
CREATE TABLE IF NOT EXISTS checkback_cleaned (
    producer_group BYTEA  NOT NULL PRIMARY KEY,
    horizon_ms     BIGINT NOT NULL
);

-- One row for each order key: its last message and its queue. The time is in hours, so that few updates change the index.
CREATE TABLE IF NOT EXISTS checkback_order (
    group_id     INTEGER NOT NULL,
    updated_hour INTEGER NOT NULL,
    topic        BYTEA   NOT NULL,
    order_key    BYTEA   NOT NULL,
    last_tx_id   BYTEA   NOT NULL DEFAULT '',
    home         BYTEA   NOT NULL DEFAULT '',
    PRIMARY KEY (group_id, topic, order_key)
) WITH (fillfactor = 90);

-- One row for each topic that a producer group orders with half messages. The outbox takes no order key for such a topic.
CREATE TABLE IF NOT EXISTS checkback_direct_topic (
    producer_group TEXT NOT NULL,
    topic          TEXT NOT NULL,
    PRIMARY KEY (producer_group, topic)
);

-- One row for each message whose effect is in this database. subscription_id is a hash of the consumer group and the topic.
-- Only a row with a business key has a message_id.
CREATE TABLE IF NOT EXISTS checkback_inbox (
    subscription_id BIGINT NOT NULL,
    created_ms      BIGINT NOT NULL,
    born_ms         BIGINT NOT NULL,
    row_key         BYTEA  NOT NULL PRIMARY KEY,
    message_id      BYTEA
) WITH (autovacuum_vacuum_scale_factor = 0.05);

-- One row for each consumer group and topic whose inbox was cleaned: messages born before the horizon may have lost their
-- rows, and are rejected. An operator lets them pass until allow_until_ms.
CREATE TABLE IF NOT EXISTS checkback_inbox_horizon (
    subscription_id BIGINT NOT NULL PRIMARY KEY,
    horizon_ms      BIGINT NOT NULL,
    allow_until_ms  BIGINT NOT NULL DEFAULT 0
);

-- How long the relay keeps the inbox rows of a consumer group. A group without a row has seven days.
CREATE TABLE IF NOT EXISTS checkback_inbox_group (
    consumer_group BYTEA  NOT NULL PRIMARY KEY,
    retention_ms   BIGINT NOT NULL
);

-- One row for each message that waits for the relay. Services insert the columns up to order_key.
-- The relay sets state to 'rejected', or to what the row waits for, so that its poll reads only the rows that are ready.
-- PostgreSQL prepares each constraint again for each INSERT, so the trigger checks ordered rows, and the relay all the rest.
CREATE TABLE IF NOT EXISTS checkback_outbox (
    topic          TEXT      NOT NULL,
    body           BYTEA,
    body_text      TEXT,
    producer_group TEXT      NOT NULL DEFAULT 'default',
    tag            TEXT,
    message_keys   TEXT,
    properties     TEXT,
    delay_ms       BIGINT,
    order_key      TEXT,
    seq            BIGSERIAL PRIMARY KEY,
    id             TEXT      NOT NULL DEFAULT gen_random_uuid(),
    created_ms     BIGINT    NOT NULL DEFAULT date_part('epoch', clock_timestamp()) * 1000::float8,
    state          TEXT      NOT NULL DEFAULT 'ready',
    last_error     TEXT,
    CONSTRAINT checkback_topic_is_valid CHECK (topic ~ '^[a-zA-Z0-9_%|-]+$'),
    CONSTRAINT checkback_group_is_valid CHECK (producer_group ~ '^[a-zA-Z0-9_%|-]+$'),
    CONSTRAINT checkback_body_has_1_byte_to_4_mib CHECK (coalesce(length(body), octet_length(body_text), 0) <@ '[1,4194304]'::int4range),
    CONSTRAINT checkback_properties_are_a_json_object CHECK (json_typeof(properties::json) = 'object')
) WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000, vacuum_truncate = FALSE);

-- Locks an order key until the transaction ends, and only then numbers the row. So a key's numbers are in commit order.
-- The semicolons begin their lines, because migration tools split a file at each line that ends with one.
CREATE OR REPLACE FUNCTION checkback_lock_order_key() RETURNS trigger LANGUAGE plpgsql AS 'DECLARE is_direct BOOLEAN; BEGIN
    IF octet_length(NEW.order_key) NOT BETWEEN 1 AND 128 THEN
        RAISE check_violation USING MESSAGE = ''the row violates checkback_order_key_has_1_to_128_bytes''
    ; ELSIF NEW.delay_ms > 0 THEN
        RAISE check_violation USING MESSAGE = ''the row violates checkback_delay_excludes_order_key''
    ; END IF
    ; EXECUTE concat(''SELECT TRUE FROM '', quote_ident(TG_TABLE_SCHEMA), ''.checkback_direct_topic'',
        '' WHERE producer_group = $1 AND topic = $2'') INTO is_direct USING NEW.producer_group, NEW.topic
    ; IF is_direct THEN
        RAISE check_violation USING CONSTRAINT = ''checkback_topic_is_not_direct'', MESSAGE = concat(
            ''checkback_topic_is_not_direct: producer group '', NEW.producer_group, '' orders topic '', NEW.topic,
            '' with half messages, so the outbox takes no order key for it: stop those producers, and run `mq outbox switch-topic`'')
    ; END IF
    ; PERFORM pg_advisory_xact_lock((''x'' || left(encode(sha256(convert_to(
        concat_ws('' '', TG_RELID, NEW.producer_group, NEW.topic, NEW.order_key), ''UTF8'')), ''hex''), 16))::bit(64)::bigint)
    ; NEW.seq := nextval(pg_get_serial_sequence(TG_RELID::regclass::text, ''seq''))
    ; RETURN NEW
    ; END';

-- IF NOT EXISTS would lock a table before it looks, and so block the writers when this file runs again.
-- All rows meet the condition of checkback_outbox_state, which hides that index from statements that name only seq. If the
-- statistics say that the outbox is empty, the planner would otherwise read the whole index once for each number.
DO 'DECLARE indexes NAME[] := ARRAY(SELECT indexname FROM pg_indexes WHERE schemaname = current_schema()); BEGIN
    IF ''checkback_order_age'' <> ALL (indexes) THEN
        CREATE INDEX checkback_order_age ON checkback_order (updated_hour, group_id)
    ; END IF
    ; IF ''checkback_inbox_age'' <> ALL (indexes) THEN
        CREATE INDEX checkback_inbox_age ON checkback_inbox (subscription_id, created_ms)
    ; END IF
    ; IF ''checkback_outbox_state'' <> ALL (indexes) THEN
        CREATE INDEX checkback_outbox_state ON checkback_outbox (producer_group, state, seq) WHERE producer_group IS NOT NULL
    ; END IF
    ; IF ''checkback_outbox_order'' <> ALL (indexes) THEN
        CREATE INDEX checkback_outbox_order ON checkback_outbox (order_key, topic, producer_group, seq) WHERE order_key IS NOT NULL
    ; END IF
    ; IF NOT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = ''checkback_outbox''::regclass AND tgname = ''checkback_lock_order_key'') THEN
        CREATE TRIGGER checkback_lock_order_key BEFORE INSERT ON checkback_outbox
            FOR EACH ROW WHEN (NEW.order_key IS NOT NULL) EXECUTE FUNCTION checkback_lock_order_key()
    ; END IF
    ; END';

-- One row for each producer group: the relay that publishes its outbox rows.
CREATE TABLE IF NOT EXISTS checkback_lease (
    producer_group TEXT   NOT NULL PRIMARY KEY,
    holder         BYTEA  NOT NULL,
    until_ms       BIGINT NOT NULL
);

-- One row: the name of this database, which travels with its half messages.
CREATE TABLE IF NOT EXISTS checkback_database (
    one BIGINT NOT NULL PRIMARY KEY CHECK (one = 1),
    id  BYTEA  NOT NULL
);

-- One row: the number of the last of these files that has run.
CREATE TABLE IF NOT EXISTS checkback_schema (
    one     BIGINT NOT NULL PRIMARY KEY CHECK (one = 1),
    version BIGINT NOT NULL
);

INSERT INTO checkback_schema (one, version) VALUES (1, 1) ON CONFLICT (one) DO NOTHING;
