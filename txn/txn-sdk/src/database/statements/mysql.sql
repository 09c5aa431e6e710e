-- The SDK's statements on MySQL and MariaDB. A marker's state is 1, and a tombstone's is 2.
-- statements.rs lists the names and describes the format. `none` says that this database does not need a statement.
--
-- No request has a further statement behind a write. If Galera 26.4 aborts a transaction between two statements of one request,
-- it reports no error, and the remaining ones commit by themselves.
-- InnoDB locks each row that a write scans, so writes name their index. Text is read as bytes, so that no character set applies.
-- With innodb_snapshot_isolation, MariaDB rejects a lock on a row that has changed since the snapshot. Commit order needs the
-- latest row, so its statements turn that off. MySQL, and MariaDB before 10.11.8, skip that comment.

-- name: begin_user
-- After a deadlock the server has rolled back, but COMMIT reports success. The savepoint is gone then.
BEGIN; SAVEPOINT checkback;

-- name: begin_read_committed
SET TRANSACTION ISOLATION LEVEL READ COMMITTED; BEGIN; SAVEPOINT checkback;

-- name: begin_repeatable_read
SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; BEGIN; SAVEPOINT checkback;

-- name: begin_serializable
SET TRANSACTION ISOLATION LEVEL SERIALIZABLE; BEGIN; SAVEPOINT checkback;

-- name: release_guard
RELEASE SAVEPOINT checkback;

-- name: probe_transaction
SAVEPOINT checkback_probe; RELEASE SAVEPOINT checkback_probe;

-- name: begin_read
SET SESSION innodb_lock_wait_timeout = 5, SESSION lock_wait_timeout = 5; SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; BEGIN;

-- name: begin_write
SET SESSION innodb_lock_wait_timeout = 5, SESSION lock_wait_timeout = 5, SESSION sql_safe_updates = 0;
SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; BEGIN;

-- name: begin_cleanup
-- This level locks no gaps. Other groups insert into the gap before the oldest row of an inbox.
SET SESSION innodb_lock_wait_timeout = 5, SESSION lock_wait_timeout = 5, SESSION sql_safe_updates = 0;
SET TRANSACTION ISOLATION LEVEL READ COMMITTED; BEGIN;

-- name: set_lock_timeout
SET SESSION innodb_lock_wait_timeout = CAST($seconds AS UNSIGNED), SESSION lock_wait_timeout = CAST($seconds AS UNSIGNED)

-- name: rollback
ROLLBACK;

-- name: restart
ROLLBACK AND CHAIN;

-- name: select_writable
-- Servers report read_only as a number or as a word. A reader of Aurora sets only innodb_read_only.
START TRANSACTION READ WRITE;
SELECT CAST(CONCAT(@@read_only) IN ('0', 'OFF') AND @@innodb_read_only = 0 AS SIGNED) AS is_writable; ROLLBACK;

-- name: select_primary
SELECT CONCAT_WS(' ', @@server_id, @@hostname, @@port) AS server FROM DUAL
WHERE CONCAT(@@read_only) IN ('0', 'OFF') AND @@innodb_read_only = 0

-- name: select_innodb
-- OceanBase's seekdb 1.4, for example, lists the engine InnoDB and accepts its settings, but ignores the lock timeout. It has none of
-- InnoDB's status variables.
SELECT version() AS version; SHOW GLOBAL STATUS LIKE 'Innodb_page_size';

-- name: select_features
SELECT CAST(EXISTS (
    SELECT 1 FROM /*M! information_schema.global_variables */ /*!50700 performance_schema.global_variables */
    WHERE (variable_name = 'wsrep_on' AND variable_value = 'ON')
    OR (variable_name = 'group_replication_single_primary_mode' AND variable_value = 'OFF')) AS SIGNED) AS is_multi_primary

-- name: select_durability_problem
-- MariaDB's 3 syncs once more than 1. Recovery reads in the binary log whether a transaction committed.
SELECT CASE
    WHEN @@innodb_flush_log_at_trx_commit NOT IN (1, 3) THEN 'innodb_flush_log_at_trx_commit is not 1: set it to 1'
    WHEN @@log_bin <> 0 AND @@sync_binlog <> 1
    THEN 'the binary log is on and sync_binlog is not 1, so a power cut rolls back what was committed: set it to 1'
    WHEN @@log_bin <> 0 AND (@@binlog_format = 'STATEMENT' OR @@GLOBAL.binlog_format = 'STATEMENT')
    THEN 'binlog_format is STATEMENT, so a replica gets other rows than its primary: set it to ROW'
    WHEN EXISTS (SELECT * FROM information_schema.tables WHERE table_schema = DATABASE() AND engine <> 'InnoDB'
        AND table_name IN ('checkback_marker', 'checkback_cleaned', 'checkback_inbox', 'checkback_inbox_horizon',
            'checkback_order', 'checkback_outbox', 'checkback_outbox_key'))
    THEN 'a checkback_* table is not InnoDB: ALTER TABLE ... ENGINE=InnoDB'
END AS problem

-- name: insert_barrier_row
INSERT INTO $schema.checkback_schema (one, version) SELECT $key, 0 FROM DUAL
WHERE CONCAT(@@read_only) IN ('0', 'OFF') AND @@innodb_read_only = 0
AND @@innodb_flush_log_at_trx_commit IN (1, 3) AND (@@log_bin = 0 OR @@sync_binlog = 1)

-- name: delete_barrier_row
DELETE FROM $schema.checkback_schema WHERE one = $key

-- name: select_schema
SELECT CAST(CONCAT('`', REPLACE(DATABASE(), '`', '``'), '`') AS CHAR) AS name FROM information_schema.tables
WHERE table_schema = DATABASE() AND table_name = 'checkback_schema'

-- name: select_version
SELECT version FROM $schema.checkback_schema WHERE one = 1

-- name: lock_migrations
SELECT GET_LOCK(CONCAT('checkback.', LEFT(SHA2(DATABASE(), 256), 32)), $seconds) AS is_locked

-- name: unlock_migrations
DO RELEASE_LOCK(CONCAT('checkback.', LEFT(SHA2(DATABASE(), 256), 32)))

-- name: select_identity
SELECT id FROM $schema.checkback_database

-- name: insert_identity
INSERT INTO $schema.checkback_database (one, id) VALUES (1, $id) ON DUPLICATE KEY UPDATE one = one

-- name: delete_identity
DELETE FROM $schema.checkback_database WHERE one = 1

-- name: check_writes
-- Without its lock, the read would fix the snapshot of a caller's transaction.
SELECT (SELECT id FROM $schema.checkback_database WHERE one = 1 LOCK IN SHARE MODE) AS database_id,
    CAST(@@innodb_flush_log_at_trx_commit IN (1, 3) AND (@@log_bin = 0 OR @@sync_binlog = 1) AS SIGNED) AS is_durable,
    CASE WHEN CONCAT(@@read_only) IN ('0', 'OFF') AND @@innodb_read_only = 0
    THEN CONCAT_WS(' ', @@server_id, @@hostname, @@port) END AS server

-- name: insert_markers
INSERT INTO $schema.checkback_marker (group_id, state, tx_id, topic, message_keys) VALUES {($group_id, 1, $tx_id, $topic, $message_keys)}

-- name: insert_ordered_markers
INSERT INTO $schema.checkback_marker (group_id, state, tx_id, topic, message_keys) VALUES {($group_id, 1, $tx_id, $topic, $message_keys)}

-- name: insert_tombstone
INSERT IGNORE INTO $schema.checkback_marker (group_id, state, tx_id, topic) SELECT $group_id, 2, $tx_id, $topic FROM DUAL
WHERE @@innodb_flush_log_at_trx_commit IN (1, 3) AND (@@log_bin = 0 OR @@sync_binlog = 1)

-- name: select_marker
SELECT horizon_ms, (SELECT CAST(state AS SIGNED) FROM $schema.checkback_marker WHERE tx_id = $tx_id) AS state
FROM $schema.checkback_cleaned WHERE producer_group = $group

-- name: select_marker_states
SELECT tx_id, CAST(state AS SIGNED) AS state FROM $schema.checkback_marker WHERE tx_id IN ({$tx_id})

-- name: list_committed_markers
SELECT tx_id, CAST(topic AS BINARY) AS topic, message_keys FROM $schema.checkback_marker
WHERE group_id = $group_id AND state = 1 AND tx_id > $after AND tx_id < $before ORDER BY tx_id LIMIT 10000

-- name: list_newest_markers
SELECT tx_id, group_id, CAST(state AS SIGNED) AS state FROM $schema.checkback_marker WHERE tx_id < $before ORDER BY tx_id DESC LIMIT $limit

-- name: raise_marker_horizon
INSERT INTO $schema.checkback_cleaned (producer_group, horizon_ms) VALUES ($group, $horizon_ms)
ON DUPLICATE KEY UPDATE horizon_ms = GREATEST(horizon_ms, VALUES(horizon_ms))

-- name: find_old_marker
SELECT tx_id AS age FROM $schema.checkback_marker FORCE INDEX (PRIMARY)
WHERE tx_id >= $start AND tx_id < $end ORDER BY tx_id LIMIT 1 OFFSET $skipped

-- name: delete_old_markers
DELETE expired FROM (SELECT tx_id FROM $schema.checkback_marker FORCE INDEX (PRIMARY)
    WHERE tx_id >= $start AND tx_id < $end AND group_id = $group_id AND state = $state
    ORDER BY tx_id LIMIT $limit FOR UPDATE SKIP LOCKED) AS due
STRAIGHT_JOIN $schema.checkback_marker AS expired FORCE INDEX (PRIMARY) USING (tx_id)

-- name: select_order_keys
-- Each query names its row by the whole primary key. For a list of keys, the server might scan the table.
{(SELECT topic, order_key, last_tx_id, home,
    (SELECT count(*) FROM $schema.checkback_direct_topic d WHERE d.producer_group = $group AND d.topic = k.topic) AS listed
FROM $schema.checkback_order k WHERE group_id = $group_id AND topic = $topic AND order_key = $order_key)}

-- name: lock_order_keys
/*M!101108 SET STATEMENT innodb_snapshot_isolation = OFF FOR */
INSERT INTO $schema.checkback_order (group_id, topic, order_key, updated_hour) VALUES {($group_id, $topic, $order_key, $hour)}
ON DUPLICATE KEY UPDATE last_tx_id = IF(pending_tx_id IS NULL, last_tx_id,
    COALESCE((SELECT tx_id FROM $schema.checkback_marker WHERE tx_id = pending_tx_id AND state = 1 LOCK IN SHARE MODE), last_tx_id)),
    pending_tx_id = NULL

-- name: select_locked_order_keys
-- Without FOR UPDATE it would read the transaction's snapshot, which may be older than the lock.
/*M!101108 SET STATEMENT innodb_snapshot_isolation = OFF FOR */
{(SELECT topic, order_key, last_tx_id, home,
    (SELECT count(*) FROM $schema.checkback_direct_topic d WHERE d.producer_group = $group AND d.topic = k.topic) AS listed
FROM $schema.checkback_order k WHERE group_id = $group_id AND topic = $topic AND order_key = $order_key FOR UPDATE)}

-- name: stage_order_keys
/*M!101108 SET STATEMENT innodb_snapshot_isolation = OFF FOR */
INSERT INTO $schema.checkback_order (group_id, topic, order_key, home, pending_tx_id, updated_hour)
VALUES {($group_id, $order_topic, $order_key, $home, $last_tx_id, $hour)}
ON DUPLICATE KEY UPDATE home = VALUES(home), pending_tx_id = VALUES(pending_tx_id), updated_hour = VALUES(updated_hour)

-- name: update_order_keys
/*M!101108 SET STATEMENT innodb_snapshot_isolation = OFF FOR */
INSERT INTO $schema.checkback_order (group_id, topic, order_key, home, last_tx_id, updated_hour)
VALUES {($group_id, $order_topic, $order_key, $home, $last_tx_id, $hour)}
ON DUPLICATE KEY UPDATE home = VALUES(home), last_tx_id = VALUES(last_tx_id), updated_hour = VALUES(updated_hour), pending_tx_id = NULL

-- name: find_old_order_key
SELECT updated_hour AS age FROM $schema.checkback_order FORCE INDEX (checkback_order_age)
WHERE updated_hour >= $start AND updated_hour < $end ORDER BY updated_hour LIMIT 1 OFFSET $skipped

-- name: delete_old_order_keys
-- Within one hour, BETWEEN lets the index skip the rows of other groups.
DELETE expired FROM (SELECT group_id, topic, order_key FROM $schema.checkback_order FORCE INDEX (checkback_order_age)
    WHERE updated_hour BETWEEN $start AND $end - 1 AND group_id = $group_id
    ORDER BY updated_hour LIMIT $limit FOR UPDATE SKIP LOCKED) AS due
STRAIGHT_JOIN $schema.checkback_order AS expired FORCE INDEX (PRIMARY) USING (group_id, topic, order_key)

-- name: select_topic_use
SELECT CAST(EXISTS (SELECT 1 FROM $schema.checkback_direct_topic WHERE producer_group = $group AND topic = $topic) AS SIGNED) AS listed,
    CAST(EXISTS (SELECT 1 FROM $schema.checkback_outbox
        WHERE producer_group = $group AND topic = $topic AND order_key IS NOT NULL) AS SIGNED) AS waiting,
    CAST(EXISTS (SELECT 1 FROM $schema.checkback_order
        WHERE group_id = $group_id AND topic = $topic AND length(last_tx_id) > 0) AS SIGNED) AS published

-- name: insert_direct_topic
/*M!101108 SET STATEMENT innodb_snapshot_isolation = OFF FOR */
INSERT INTO $schema.checkback_direct_topic (producer_group, topic) VALUES ($group, $topic) ON DUPLICATE KEY UPDATE topic = topic

-- name: delete_direct_topic
DELETE FROM $schema.checkback_direct_topic WHERE producer_group = $group AND topic = $topic

-- name: insert_outbox_row
INSERT INTO $schema.checkback_outbox (id, created_ms, producer_group, topic, body, tag, message_keys, properties, delay_ms)
VALUES ($id, $created_ms, $group, $topic, $body, $tag, $message_keys, $properties, $delay_ms)

-- name: lock_outbox_key
/*M!101108 SET STATEMENT innodb_snapshot_isolation = OFF FOR */
INSERT INTO $schema.checkback_outbox_key (producer_group, topic, order_key) VALUES ($group, $topic, $order_key)
ON DUPLICATE KEY UPDATE version = version + 1

-- name: insert_locked_outbox_row
/*M!101108 SET STATEMENT innodb_snapshot_isolation = OFF FOR */
INSERT INTO $schema.checkback_outbox (id, created_ms, producer_group, topic, body, tag, message_keys, properties, order_key, key_version)
VALUES ($id, $created_ms, $group, $topic, $body, $tag, $message_keys, $properties, $order_key,
    (SELECT version FROM $schema.checkback_outbox_key k LEFT JOIN $schema.checkback_direct_topic d USING (producer_group, topic)
    WHERE k.producer_group = $group AND k.topic = $topic AND k.order_key = $order_key AND d.topic IS NULL))

-- name: find_old_outbox_key
-- The time is read as UTC, so a session's time zone shifts the row's age by some hours.
SELECT TIMESTAMPDIFF(SECOND, '1970-01-01', updated_at) AS age FROM $schema.checkback_outbox_key FORCE INDEX (checkback_outbox_key_age)
WHERE producer_group = $group AND updated_at >= TIMESTAMPADD(SECOND, $start, TIMESTAMP '1970-01-01 00:00:00')
AND updated_at < TIMESTAMPADD(SECOND, $end, TIMESTAMP '1970-01-01 00:00:00') ORDER BY updated_at LIMIT 1 OFFSET $skipped

-- name: delete_old_outbox_keys
DELETE expired FROM (SELECT producer_group, topic, order_key FROM $schema.checkback_outbox_key FORCE INDEX (checkback_outbox_key_age)
    WHERE producer_group = $group AND updated_at >= TIMESTAMPADD(SECOND, $start, TIMESTAMP '1970-01-01 00:00:00')
    AND updated_at < TIMESTAMPADD(SECOND, $end, TIMESTAMP '1970-01-01 00:00:00')
    ORDER BY updated_at LIMIT $limit FOR UPDATE SKIP LOCKED) AS due
STRAIGHT_JOIN $schema.checkback_outbox_key AS expired FORCE INDEX (PRIMARY) USING (producer_group, topic, order_key)

-- name: insert_trial_row
INSERT INTO $schema.checkback_outbox (producer_group, topic, body_text, state) VALUES ($group, $topic, 'trial', $state)

-- name: list_rows_in_state
-- length(body) would read each body.
SELECT seq, CAST(body_bytes + length(concat_ws('', tag, message_keys, properties)) AS SIGNED) AS bytes
FROM $schema.checkback_outbox FORCE INDEX (checkback_outbox_state)
WHERE producer_group = $group AND state = $state AND seq > $after ORDER BY seq LIMIT $limit

-- name: select_next_state
SELECT state FROM $schema.checkback_outbox FORCE INDEX (checkback_outbox_state)
WHERE producer_group = $group AND state > $after ORDER BY state LIMIT 1

-- name: select_unlocked_rows
SELECT seq FROM $schema.checkback_outbox FORCE INDEX (PRIMARY) WHERE seq IN ({$seq}) FOR UPDATE SKIP LOCKED

-- name: select_outbox_rows
SELECT seq, CAST(id AS BINARY) AS id, created_ms, CAST(producer_group AS BINARY) AS producer_group, CAST(o.topic AS BINARY) AS topic,
    body, CAST(body_text AS BINARY) AS body_text, CAST(tag AS BINARY) AS tag, CAST(message_keys AS BINARY) AS message_keys,
    CAST(properties AS BINARY) AS properties, delay_ms, o.order_key, o.state, CAST(last_error AS BINARY) AS last_error, home,
    COALESCE((SELECT tx_id FROM $schema.checkback_marker m WHERE tx_id = pending_tx_id AND m.state = 1), last_tx_id) AS last_tx_id
FROM $schema.checkback_outbox o FORCE INDEX (PRIMARY) LEFT JOIN $schema.checkback_order k FORCE INDEX (PRIMARY)
    ON k.group_id = $group_id AND k.topic = CAST(o.topic AS BINARY) AND k.order_key = o.order_key
WHERE seq IN ({$seq}) ORDER BY seq

-- name: select_previous_rows
-- A correlated subquery would not start at the given number, but at the last row of the key.
{(SELECT CAST($seq AS SIGNED) AS seq, p.seq AS previous_seq, state FROM $schema.checkback_outbox p FORCE INDEX (checkback_outbox_order)
WHERE order_key = $order_key AND topic = $topic AND producer_group = $group AND p.seq < $seq ORDER BY p.seq DESC LIMIT 1)}

-- name: list_outbox_rows
SELECT seq, CAST(id AS BINARY) AS id, created_ms, CAST(producer_group AS BINARY) AS producer_group, CAST(topic AS BINARY) AS topic,
    '' AS body, '' AS body_text, CAST(tag AS BINARY) AS tag, CAST(message_keys AS BINARY) AS message_keys,
    CAST(properties AS BINARY) AS properties, delay_ms, order_key, state, CAST(last_error AS BINARY) AS last_error
FROM $schema.checkback_outbox WHERE seq > $after ORDER BY seq LIMIT $limit

-- name: delete_outbox_rows
-- With a list of keys, the server might scan the table, and wait for the rows of open transactions.
DELETE o FROM ({(SELECT CAST($seq AS SIGNED) AS seq)}) AS published
STRAIGHT_JOIN $schema.checkback_outbox AS o FORCE INDEX (PRIMARY) ON o.seq = published.seq WHERE CAST(o.id AS BINARY) IN ({$id})

-- name: discard_outbox_row
DELETE FROM $schema.checkback_outbox WHERE seq = $seq

-- name: set_outbox_state
UPDATE ({(SELECT CAST($seq AS SIGNED) AS seq)}) AS given
STRAIGHT_JOIN $schema.checkback_outbox AS o FORCE INDEX (PRIMARY) ON o.seq = given.seq
SET o.state = $new_state, o.last_error = $error WHERE o.state = $state AND CAST(o.id AS BINARY) IN ({$id})

-- name: clear_outbox_rejection
UPDATE $schema.checkback_outbox FORCE INDEX (PRIMARY) SET state = 'ready', last_error = NULL WHERE seq = $seq AND state = 'rejected'

-- name: select_backlogs
SELECT CAST(page.producer_group AS BINARY) AS producer_group, count(*) AS waiting, count(CASE WHEN state = 'rejected' THEN 1 END) AS rejected,
    TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(3)) DIV 1000 - GREATEST(min(created_ms), 0) AS age_ms, max(seq) AS last_seq
FROM (SELECT seq, producer_group, state, created_ms FROM $schema.checkback_outbox WHERE seq > $after ORDER BY seq LIMIT $limit) page
GROUP BY page.producer_group

-- name: select_catalog
SELECT CAST(CONCAT_WS(' ', @@hostname, @@port, @@datadir, CURRENT_USER()) AS CHAR) AS name

-- name: list_other_schemas
-- A denied SELECT would make the SDK replace its connections, so this asks for the privilege.
SELECT CAST(found.name AS CHAR) AS name, CAST(CONCAT('`', REPLACE(found.name, '`', '``'), '`') AS CHAR) AS quoted
FROM (SELECT table_schema AS name FROM information_schema.columns
    WHERE table_name IN ('checkback_outbox', 'checkback_lease') AND column_name = 'producer_group' AND privileges LIKE '%select%'
    AND table_schema <> DATABASE() GROUP BY table_schema HAVING count(*) >= 2) found

-- name: select_leases
-- A lease that ends too late was written before the clock was set back, and counts as expired.
SELECT producer_group, holder FROM $schema.checkback_lease
WHERE until_ms - TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(3)) DIV 1000 BETWEEN 1 AND 2 * $duration_ms

-- name: acquire_lease
-- The second assignment sees the result of the first.
INSERT INTO $schema.checkback_lease (producer_group, holder, until_ms)
VALUES ($group, $holder, TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(3)) DIV 1000 + $duration_ms)
ON DUPLICATE KEY UPDATE
    holder = IF(until_ms - TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(3)) DIV 1000 BETWEEN 1 AND 2 * $duration_ms,
        holder, VALUES(holder)),
    until_ms = IF(holder = VALUES(holder), VALUES(until_ms), until_ms)

-- name: release_lease
UPDATE $schema.checkback_lease SET until_ms = 0 WHERE producer_group = $group AND holder = $holder

-- name: insert_inbox_rows
-- IGNORE would also cut a long value, so the inbox checks lengths first. A subquery here would lock the gaps that it reads, and
-- unrelated messages would deadlock. So the next two statements do the checks.
INSERT IGNORE INTO $schema.checkback_inbox (subscription_id, created_ms, born_ms, row_key, message_id)
VALUES {($subscription_id, $now_ms, $born_ms, $row_key, $message_id)}

-- name: select_not_durable
SELECT 1 FROM DUAL WHERE NOT (@@innodb_flush_log_at_trx_commit IN (1, 3) AND (@@log_bin = 0 OR @@sync_binlog = 1))

-- name: select_earlier_keys
SELECT 1 FROM $schema.checkback_inbox FORCE INDEX (PRIMARY) WHERE row_key IN ({$earlier_key})

-- name: select_inbox_rows
SELECT row_key, message_id, created_ms, born_ms FROM $schema.checkback_inbox WHERE row_key IN ($row_key, $earlier_key)

-- name: raise_inbox_born
UPDATE $schema.checkback_inbox SET born_ms = GREATEST(born_ms, $born_ms) WHERE row_key = $row_key

-- name: select_inbox_horizon
SELECT horizon_ms FROM $schema.checkback_inbox_horizon WHERE subscription_id = $subscription_id AND allow_until_ms <= $now_ms

-- name: raise_inbox_horizon
INSERT INTO $schema.checkback_inbox_horizon (subscription_id, horizon_ms) VALUES ($subscription_id, $horizon_ms)
ON DUPLICATE KEY UPDATE horizon_ms = GREATEST(horizon_ms, VALUES(horizon_ms))

-- name: select_last_subscription
SELECT subscription_id FROM $schema.checkback_inbox FORCE INDEX (checkback_inbox_age)
WHERE subscription_id BETWEEN $first AND $last ORDER BY subscription_id DESC LIMIT 1

-- name: list_newest_inbox_rows
SELECT created_ms, born_ms FROM $schema.checkback_inbox FORCE INDEX (checkback_inbox_age)
WHERE subscription_id = $subscription_id AND created_ms < $before ORDER BY created_ms DESC LIMIT $limit

-- name: find_inbox_identity
SELECT count(message_id) AS keyed, min(CASE WHEN message_id = $message_id THEN created_ms END) AS found_ms
FROM (SELECT created_ms, message_id FROM $schema.checkback_inbox FORCE INDEX (checkback_inbox_age)
    WHERE subscription_id = $subscription_id AND created_ms >= $start ORDER BY created_ms LIMIT $limit) page

-- name: find_old_inbox_row
SELECT created_ms AS age FROM $schema.checkback_inbox FORCE INDEX (checkback_inbox_age)
WHERE subscription_id = $subscription_id AND created_ms >= $start AND created_ms < $end ORDER BY created_ms LIMIT 1 OFFSET $skipped

-- name: delete_old_inbox_rows
DELETE expired FROM (SELECT row_key FROM $schema.checkback_inbox i FORCE INDEX (checkback_inbox_age)
    WHERE subscription_id = $subscription_id AND created_ms >= $start AND created_ms < $end AND born_ms >= 0 AND born_ms < $horizon_ms
    AND (SELECT 1 FROM $schema.checkback_inbox exemption
        WHERE exemption.row_key = CAST(CONCAT('checkback_exemption_', i.subscription_id, '_', i.born_ms) AS BINARY)) IS NULL
    ORDER BY created_ms LIMIT $limit FOR UPDATE SKIP LOCKED) AS due
STRAIGHT_JOIN $schema.checkback_inbox AS expired FORCE INDEX (PRIMARY) USING (row_key)

-- name: extend_inbox_exemptions
UPDATE $schema.checkback_inbox FORCE INDEX (PRIMARY) SET created_ms = $day WHERE row_key IN ({$row_key}) AND created_ms < $day
AND (created_ms > 0 OR born_ms >= coalesce((SELECT horizon_ms FROM $schema.checkback_inbox_horizon WHERE subscription_id = $subscription_id), 0))

-- name: delete_inbox_exemptions
DELETE $schema.checkback_inbox FROM $schema.checkback_inbox FORCE INDEX (PRIMARY) WHERE row_key IN ({$row_key}) AND created_ms < $day

-- name: select_retentions
SELECT consumer_group, retention_ms FROM $schema.checkback_inbox_group

-- name: set_retention
INSERT INTO $schema.checkback_inbox_group (consumer_group, retention_ms) VALUES ($group, $retention_ms)
ON DUPLICATE KEY UPDATE retention_ms = VALUES(retention_ms)

-- name: relax_commit
none

-- name: switch_to_wal
none

-- name: select_subscription
none

-- name: select_row_security
none

-- name: insert_marker
none

-- name: insert_ordered_trial_row
none

-- name: begin_inbox_probe
none

-- name: insert_inbox_probe
none

-- name: end_inbox_probe
none

-- name: limit_transaction
none

-- name: begin_batch
none

-- name: advance_order_keys
none

-- name: select_first_rows
none
