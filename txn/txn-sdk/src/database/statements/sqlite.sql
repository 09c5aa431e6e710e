-- The SDK's statements on SQLite. A marker's state is 1, and a tombstone's is 2.
-- statements.rs lists the names and describes the format. `none` says that this database does not need a statement.

-- name: begin_user
-- SQLite may roll back by itself, for example on a full disk. The savepoint is gone then.
BEGIN IMMEDIATE; SAVEPOINT checkback;

-- name: release_guard
RELEASE SAVEPOINT checkback

-- name: probe_transaction
-- This fails inside a transaction. A savepoint would begin one.
BEGIN; ROLLBACK;

-- name: begin_read
PRAGMA busy_timeout = 5000; BEGIN;

-- name: begin_write
-- A PRAGMA takes no parameter. So the SDK repeats this until its lock timeout has passed.
PRAGMA busy_timeout = 0; BEGIN IMMEDIATE; PRAGMA busy_timeout = 5000;

-- name: rollback
-- ROLLBACK fails unless a transaction is open.
SAVEPOINT checkback; ROLLBACK;

-- name: switch_to_wal
PRAGMA busy_timeout = 100; PRAGMA journal_mode = WAL;

-- name: select_durability_problem
SELECT CASE WHEN synchronous < 2 THEN 'the connections of this pool set PRAGMA synchronous below FULL: use FULL' END AS problem
FROM pragma_synchronous

-- name: select_schema
SELECT 'main' AS name FROM sqlite_master WHERE name = 'checkback_schema'

-- name: select_version
SELECT version FROM checkback_schema

-- name: lock_migrations
-- The transaction has the only write lock already.
SELECT 1 AS is_locked

-- name: select_identity
SELECT id FROM checkback_database

-- name: insert_identity
INSERT INTO checkback_database (one, id) VALUES (1, $id) ON CONFLICT (one) DO NOTHING

-- name: delete_identity
DELETE FROM checkback_database WHERE one = 1

-- name: check_writes
SELECT (SELECT id FROM checkback_database) AS database_id, synchronous >= 2 AS is_durable, '' AS server FROM pragma_synchronous

-- name: insert_markers
INSERT INTO checkback_marker (group_id, state, tx_id, topic, message_keys) VALUES {($group_id, 1, $tx_id, $topic, $message_keys)}

-- name: insert_ordered_markers
INSERT INTO checkback_marker (group_id, state, tx_id, topic, message_keys) VALUES {($group_id, 1, $tx_id, $topic, $message_keys)}

-- name: insert_tombstone
INSERT INTO checkback_marker (group_id, state, tx_id, topic)
SELECT $group_id, 2, $tx_id, $topic FROM pragma_synchronous WHERE synchronous >= 2 ON CONFLICT (tx_id) DO NOTHING

-- name: select_marker
SELECT horizon_ms, (SELECT state FROM checkback_marker WHERE tx_id = $tx_id) AS state FROM checkback_cleaned WHERE producer_group = $group

-- name: select_marker_states
SELECT tx_id, state FROM checkback_marker WHERE tx_id IN ({$tx_id})

-- name: list_committed_markers
SELECT tx_id, topic, message_keys FROM checkback_marker
WHERE group_id = $group_id AND state = 1 AND tx_id > $after AND tx_id < $before ORDER BY tx_id LIMIT 10000

-- name: list_newest_markers
SELECT tx_id, group_id, state FROM checkback_marker WHERE tx_id < $before ORDER BY tx_id DESC LIMIT $limit

-- name: raise_marker_horizon
INSERT INTO checkback_cleaned (producer_group, horizon_ms) VALUES ($group, $horizon_ms)
ON CONFLICT (producer_group) DO UPDATE SET horizon_ms = max(horizon_ms, excluded.horizon_ms)

-- name: find_old_marker
SELECT tx_id AS age FROM checkback_marker WHERE tx_id >= $start AND tx_id < $end ORDER BY tx_id LIMIT 1 OFFSET $skipped

-- name: delete_old_markers
DELETE FROM checkback_marker WHERE tx_id IN (SELECT tx_id FROM checkback_marker
    WHERE tx_id >= $start AND tx_id < $end AND group_id = $group_id AND state = $state ORDER BY tx_id LIMIT $limit)

-- name: lock_order_keys
INSERT INTO checkback_order (group_id, topic, order_key, updated_hour) VALUES {($group_id, $topic, $order_key, $hour)}
ON CONFLICT (group_id, topic, order_key) DO UPDATE SET pending_tx_id = NULL,
    last_tx_id = coalesce((SELECT tx_id FROM checkback_marker WHERE tx_id = pending_tx_id AND state = 1), last_tx_id)
RETURNING topic, order_key, last_tx_id, home, (SELECT count(*) FROM checkback_direct_topic d
    WHERE d.producer_group = $group AND CAST(d.topic AS BLOB) = checkback_order.topic) AS listed

-- name: stage_order_keys
INSERT INTO checkback_order (group_id, topic, order_key, home, pending_tx_id, updated_hour)
VALUES {($group_id, $order_topic, $order_key, $home, $last_tx_id, $hour)} ON CONFLICT (group_id, topic, order_key)
DO UPDATE SET home = excluded.home, pending_tx_id = excluded.pending_tx_id, updated_hour = excluded.updated_hour

-- name: update_order_keys
INSERT INTO checkback_order (group_id, topic, order_key, home, last_tx_id, updated_hour)
VALUES {($group_id, $order_topic, $order_key, $home, $last_tx_id, $hour)} ON CONFLICT (group_id, topic, order_key)
DO UPDATE SET home = excluded.home, last_tx_id = excluded.last_tx_id, updated_hour = excluded.updated_hour, pending_tx_id = NULL

-- name: find_old_order_key
SELECT updated_hour AS age FROM checkback_order INDEXED BY checkback_order_age
WHERE updated_hour >= $start AND updated_hour < $end ORDER BY updated_hour LIMIT 1 OFFSET $skipped

-- name: delete_old_order_keys
-- Within one hour, the pairs let the index skip the rows of other groups.
DELETE FROM checkback_order WHERE (group_id, topic, order_key) IN (
    SELECT group_id, topic, order_key FROM checkback_order INDEXED BY checkback_order_age
    WHERE (updated_hour, group_id) BETWEEN ($start, $group_id) AND ($end - 1, $group_id) AND group_id = $group_id
    ORDER BY updated_hour LIMIT $limit)

-- name: select_topic_use
SELECT EXISTS (SELECT 1 FROM checkback_direct_topic WHERE producer_group = $group AND topic = $topic) AS listed,
    EXISTS (SELECT 1 FROM checkback_outbox WHERE producer_group = $group AND topic = $topic AND order_key IS NOT NULL) AS waiting,
    EXISTS (SELECT 1 FROM checkback_order WHERE group_id = $group_id AND topic = CAST($topic AS BLOB) AND length(last_tx_id) > 0) AS published

-- name: insert_direct_topic
INSERT INTO checkback_direct_topic (producer_group, topic) VALUES ($group, $topic) ON CONFLICT (producer_group, topic) DO NOTHING

-- name: delete_direct_topic
DELETE FROM checkback_direct_topic WHERE producer_group = $group AND topic = $topic

-- name: insert_outbox_row
INSERT INTO checkback_outbox (id, created_ms, producer_group, topic, body, tag, message_keys, properties, delay_ms, order_key)
VALUES ($id, $created_ms, $group, $topic, $body, $tag, $message_keys, $properties, $delay_ms, $order_key)

-- name: insert_trial_row
INSERT INTO checkback_outbox (producer_group, topic, body_text, state) VALUES ($group, $topic, 'trial', $state)

-- name: list_rows_in_state
SELECT seq, coalesce(octet_length(body), 0) + coalesce(octet_length(body_text), 0) + coalesce(octet_length(tag), 0)
    + coalesce(octet_length(message_keys), 0) + coalesce(octet_length(properties), 0) AS bytes
FROM checkback_outbox INDEXED BY checkback_outbox_state
WHERE producer_group = $group AND state = $state AND seq > $after ORDER BY seq LIMIT $limit

-- name: select_next_state
SELECT state FROM checkback_outbox INDEXED BY checkback_outbox_state WHERE producer_group = $group AND state > $after ORDER BY state LIMIT 1

-- name: select_outbox_rows
SELECT seq, id, created_ms, producer_group, o.topic, body, body_text, tag, message_keys, properties, delay_ms, o.order_key, o.state,
    last_error, home,
    coalesce((SELECT tx_id FROM checkback_marker m WHERE tx_id = pending_tx_id AND m.state = 1), last_tx_id) AS last_tx_id
FROM checkback_outbox o LEFT JOIN checkback_order k
    ON k.group_id = $group_id AND k.topic = CAST(o.topic AS BLOB) AND k.order_key = CAST(o.order_key AS BLOB)
WHERE seq IN ({$seq}) ORDER BY seq

-- name: select_previous_rows
SELECT o.seq, previous.seq AS previous_seq, previous.state FROM checkback_outbox o
CROSS JOIN checkback_outbox previous ON previous.seq = (SELECT max(seq) FROM checkback_outbox INDEXED BY checkback_outbox_order
    WHERE order_key = o.order_key AND topic = o.topic AND producer_group = o.producer_group AND seq < o.seq)
WHERE o.seq IN ({$seq})

-- name: list_outbox_rows
SELECT seq, id, created_ms, producer_group, topic, '' AS body, '' AS body_text, tag, message_keys, properties, delay_ms, order_key,
    state, last_error
FROM checkback_outbox WHERE seq > $after ORDER BY seq LIMIT $limit

-- name: delete_outbox_rows
DELETE FROM checkback_outbox WHERE seq IN ({$seq}) AND CAST(id AS BLOB) IN ({$id})

-- name: discard_outbox_row
DELETE FROM checkback_outbox WHERE seq = $seq

-- name: set_outbox_state
UPDATE checkback_outbox SET state = $new_state, last_error = $error WHERE seq IN ({$seq}) AND CAST(id AS BLOB) IN ({$id}) AND state = $state

-- name: clear_outbox_rejection
UPDATE checkback_outbox SET state = 'ready', last_error = NULL WHERE seq = $seq AND state = 'rejected'

-- name: select_backlogs
SELECT producer_group, count(*) AS waiting, count(*) FILTER (WHERE state = 'rejected') AS rejected,
    CAST((julianday('now') - 2440587.5) * 86400000 AS INTEGER) - max(min(created_ms), 0) AS age_ms, max(seq) AS last_seq
FROM (SELECT seq, producer_group, state, created_ms FROM checkback_outbox WHERE seq > $after ORDER BY seq LIMIT $limit)
GROUP BY producer_group

-- name: select_catalog
none

-- name: list_other_schemas
none

-- name: select_leases
-- A lease that ends too late was written before the clock was set back, and counts as expired.
SELECT producer_group, holder FROM checkback_lease
WHERE until_ms - CAST((julianday('now') - 2440587.5) * 86400000 AS INTEGER) BETWEEN 1 AND 2 * $duration_ms

-- name: acquire_lease
INSERT INTO checkback_lease (producer_group, holder, until_ms)
VALUES ($group, $holder, CAST((julianday('now') - 2440587.5) * 86400000 AS INTEGER) + $duration_ms)
ON CONFLICT (producer_group) DO UPDATE SET holder = excluded.holder, until_ms = excluded.until_ms
WHERE holder = excluded.holder OR until_ms - CAST((julianday('now') - 2440587.5) * 86400000 AS INTEGER) NOT BETWEEN 1 AND 2 * $duration_ms

-- name: release_lease
UPDATE checkback_lease SET until_ms = 0 WHERE producer_group = $group AND holder = $holder

-- name: insert_inbox_rows
INSERT INTO checkback_inbox (subscription_id, created_ms, born_ms, row_key, message_id)
WITH batch (subscription_id, born_ms, row_key, message_id, earlier_key) AS (
    VALUES {($subscription_id, $born_ms, $row_key, $message_id, $earlier_key)})
SELECT subscription_id, $now_ms, born_ms, row_key, message_id FROM batch
WHERE (SELECT synchronous FROM pragma_synchronous) >= 2 AND NOT EXISTS (SELECT 1 FROM checkback_inbox i WHERE i.row_key = batch.earlier_key)
ON CONFLICT (row_key) DO NOTHING

-- name: select_inbox_rows
SELECT row_key, message_id, created_ms, born_ms FROM checkback_inbox WHERE row_key IN ($row_key, $earlier_key)

-- name: raise_inbox_born
UPDATE checkback_inbox SET born_ms = max(born_ms, $born_ms) WHERE row_key = $row_key

-- name: select_inbox_horizon
SELECT horizon_ms FROM checkback_inbox_horizon WHERE subscription_id = $subscription_id AND allow_until_ms <= $now_ms

-- name: raise_inbox_horizon
INSERT INTO checkback_inbox_horizon (subscription_id, horizon_ms) VALUES ($subscription_id, $horizon_ms)
ON CONFLICT (subscription_id) DO UPDATE SET horizon_ms = max(horizon_ms, excluded.horizon_ms)

-- name: select_last_subscription
SELECT subscription_id FROM checkback_inbox INDEXED BY checkback_inbox_age
WHERE subscription_id BETWEEN $first AND $last ORDER BY subscription_id DESC LIMIT 1

-- name: list_newest_inbox_rows
SELECT created_ms, born_ms FROM checkback_inbox INDEXED BY checkback_inbox_age
WHERE subscription_id = $subscription_id AND created_ms < $before ORDER BY created_ms DESC LIMIT $limit

-- name: find_inbox_identity
SELECT count(message_id) AS keyed, min(CASE WHEN message_id = $message_id THEN created_ms END) AS found_ms
FROM (SELECT created_ms, message_id FROM checkback_inbox INDEXED BY checkback_inbox_age
    WHERE subscription_id = $subscription_id AND created_ms >= $start ORDER BY created_ms LIMIT $limit) page

-- name: find_old_inbox_row
SELECT created_ms AS age FROM checkback_inbox INDEXED BY checkback_inbox_age
WHERE subscription_id = $subscription_id AND created_ms >= $start AND created_ms < $end ORDER BY created_ms LIMIT 1 OFFSET $skipped

-- name: delete_old_inbox_rows
DELETE FROM checkback_inbox WHERE row_key IN (SELECT row_key FROM checkback_inbox i INDEXED BY checkback_inbox_age
    WHERE subscription_id = $subscription_id AND created_ms >= $start AND created_ms < $end AND born_ms >= 0 AND born_ms < $horizon_ms
    AND (SELECT 1 FROM checkback_inbox exemption
        WHERE exemption.row_key = CAST('checkback_exemption_' || i.subscription_id || '_' || i.born_ms AS BLOB)) IS NULL
    ORDER BY created_ms LIMIT $limit)

-- name: extend_inbox_exemptions
UPDATE checkback_inbox SET created_ms = $day WHERE row_key IN ({$row_key}) AND created_ms < $day
AND (created_ms > 0 OR born_ms >= coalesce((SELECT horizon_ms FROM checkback_inbox_horizon WHERE subscription_id = $subscription_id), 0))

-- name: delete_inbox_exemptions
DELETE FROM checkback_inbox WHERE row_key IN ({$row_key}) AND created_ms < $day

-- name: select_retentions
SELECT consumer_group, retention_ms FROM checkback_inbox_group

-- name: set_retention
INSERT INTO checkback_inbox_group (consumer_group, retention_ms) VALUES ($group, $retention_ms)
ON CONFLICT (consumer_group) DO UPDATE SET retention_ms = excluded.retention_ms

-- name: begin_read_committed
none

-- name: begin_repeatable_read
none

-- name: begin_serializable
none

-- name: begin_cleanup
none

-- name: set_lock_timeout
none

-- name: relax_commit
none

-- name: restart
none

-- name: select_writable
none

-- name: select_primary
none

-- name: select_innodb
none

-- name: select_features
none

-- name: select_subscription
none

-- name: select_row_security
none

-- name: insert_barrier_row
none

-- name: delete_barrier_row
none

-- name: unlock_migrations
none

-- name: insert_marker
none

-- name: select_order_keys
none

-- name: select_locked_order_keys
none

-- name: lock_outbox_key
none

-- name: insert_locked_outbox_row
none

-- name: find_old_outbox_key
none

-- name: delete_old_outbox_keys
none

-- name: insert_ordered_trial_row
none

-- name: select_unlocked_rows
none

-- name: begin_inbox_probe
none

-- name: insert_inbox_probe
none

-- name: end_inbox_probe
none

-- name: select_not_durable
none

-- name: select_earlier_keys
none

-- name: limit_transaction
none

-- name: begin_batch
none

-- name: advance_order_keys
none

-- name: select_first_rows
none
