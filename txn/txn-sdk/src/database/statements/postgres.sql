-- The SDK's statements on PostgreSQL. A marker's state is 1, and a tombstone's is 2.
-- statements.rs lists the names and describes the format. `none` says that this database does not need a statement.
-- Without NO LOAD BALANCE, Pgpool-II may send a query to a standby that lags. Version 4.7.3 does so even in a transaction that has
-- written: after a ROLLBACK TO, or if the write followed BEGIN in one request.

-- name: begin_user
BEGIN;

-- name: begin_read_committed
BEGIN ISOLATION LEVEL READ COMMITTED;

-- name: begin_repeatable_read
BEGIN ISOLATION LEVEL REPEATABLE READ;

-- name: begin_serializable
BEGIN ISOLATION LEVEL SERIALIZABLE;

-- name: limit_transaction
-- These are the settings of the shared `insert`. They end with the transaction, and a timeout that is shorter already stays.
/*NO LOAD BALANCE*/ SELECT set_config(name, least(nullif(extract(epoch FROM current_setting(name)::interval) * 1000, 0),
        CAST($timeout_ms AS bigint))::bigint::text, true),
    set_config('synchronous_commit',
        CASE current_setting('synchronous_commit') WHEN 'remote_apply' THEN 'remote_apply' ELSE 'on' END, true)
FROM (VALUES ('statement_timeout'), ('idle_in_transaction_session_timeout')) AS timeouts (name)

-- name: probe_transaction
SAVEPOINT checkback_probe; RELEASE SAVEPOINT checkback_probe;

-- name: begin_read
-- Our statements follow an index and stop at their limit. With stale statistics, the planner would read and sort all rows.
BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL lock_timeout = '5s';
SET LOCAL enable_sort = off; SET LOCAL enable_seqscan = off; SET LOCAL jit = off;

-- name: begin_write
BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL lock_timeout = '5s';
SET LOCAL enable_sort = off; SET LOCAL enable_seqscan = off; SET LOCAL jit = off;

-- name: begin_batch
-- The server would plan the DELETE again for each list of rows. The timeouts are WRITE_SERVER_TIMEOUT, unless they are shorter.
BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL lock_timeout = '5s'; SET LOCAL plan_cache_mode = force_generic_plan;
SET LOCAL enable_sort = off; SET LOCAL enable_seqscan = off; SET LOCAL jit = off;
SELECT set_config(name, '15s', true) FROM unnest(ARRAY['statement_timeout', 'idle_in_transaction_session_timeout']) AS name
WHERE current_setting(name)::interval NOT BETWEEN '1ms' AND '15s';

-- name: set_lock_timeout
/*NO LOAD BALANCE*/ SELECT set_config('lock_timeout', $millis::text, true)

-- name: relax_commit
SET LOCAL synchronous_commit = off;

-- name: rollback
ROLLBACK;

-- name: select_writable
/*NO LOAD BALANCE*/ SELECT (current_setting('transaction_read_only') = 'off')::int::bigint AS is_writable;

-- name: select_primary
-- This fails after a failed statement, unlike COMMIT, which would roll back and report success.
/*NO LOAD BALANCE*/ SELECT pg_postmaster_start_time()::text AS server WHERE NOT pg_is_in_recovery()

-- name: select_durability_problem
-- Each statement that needs a durable commit has the first condition too. The message names the table with its schema.
/*NO LOAD BALANCE*/ SELECT CASE
    WHEN NOT (current_setting('fsync') = 'on' OR EXISTS (SELECT FROM $schema.checkback_schema WHERE allow_fsync_off))
    THEN concat('this server runs with fsync=off: set fsync=on. If its storage is durable anyway, as on Neon, or if it only serves ',
        'tests, run `UPDATE ', (pg_identify_object('pg_type'::regclass, pg_typeof(NULL::$schema.checkback_schema), 0)).identity,
        ' SET allow_fsync_off = true`')
    WHEN current_setting('synchronous_standby_names') <> '' AND NOT pg_has_role('pg_read_all_stats', 'USAGE')
    THEN 'this server has a synchronous standby, and this role may not read its position: GRANT pg_read_all_stats to the role'
END AS problem

-- name: select_subscription
/*NO LOAD BALANCE*/ SELECT relname::text AS name FROM pg_subscription_rel JOIN pg_class c ON c.oid = srrelid
WHERE relname LIKE 'checkback\_%' AND pg_table_is_visible(c.oid) LIMIT 1

-- name: select_row_security
/*NO LOAD BALANCE*/ SELECT relname::text AS name FROM pg_class
WHERE relname LIKE 'checkback\_%' AND relrowsecurity AND pg_table_is_visible(oid) AND row_security_active(oid) LIMIT 1

-- name: select_schema
/*NO LOAD BALANCE*/ SELECT quote_ident(schemaname) AS name FROM pg_tables
WHERE tablename = 'checkback_schema' AND schemaname = ANY (current_schemas(false))
ORDER BY array_position(current_schemas(false), schemaname) LIMIT 1

-- name: select_version
/*NO LOAD BALANCE*/ SELECT version FROM $schema.checkback_schema

-- name: lock_migrations
/*NO LOAD BALANCE*/ SELECT 1::bigint AS is_locked FROM pg_advisory_xact_lock(7161662210043895108)

-- name: select_identity
/*NO LOAD BALANCE*/ SELECT id FROM $schema.checkback_database

-- name: insert_identity
INSERT INTO $schema.checkback_database (one, id) VALUES (1, $id) ON CONFLICT (one) DO NOTHING

-- name: delete_identity
DELETE FROM $schema.checkback_database WHERE one = 1

-- name: insert_marker
-- An INSERT fails on a standby, and after a failed statement. set_config makes the commit wait for the disk.
INSERT INTO $schema.checkback_marker (group_id, state, tx_id, topic, message_keys)
SELECT $group_id, 1, $tx_id, $topic, $message_keys FROM $schema.checkback_database
WHERE id = $database_id AND (current_setting('fsync') = 'on' OR EXISTS (SELECT FROM $schema.checkback_schema WHERE allow_fsync_off))
RETURNING pg_postmaster_start_time()::text AS server,
    CASE WHEN current_setting('synchronous_commit') NOT IN ('on', 'remote_apply') THEN set_config('synchronous_commit', 'on', true) END

-- name: insert_markers
-- This also returns why it has inserted nothing, which takes half as much CPU again.
/*NO LOAD BALANCE*/ WITH markers AS (
    INSERT INTO $schema.checkback_marker (group_id, state, tx_id, topic, message_keys)
    SELECT $group_id, 1, unnest($tx_id), unnest($topic), unnest($message_keys) FROM $schema.checkback_database
    WHERE id = $database_id AND (current_setting('fsync') = 'on' OR EXISTS (SELECT FROM $schema.checkback_schema WHERE allow_fsync_off)))
SELECT (SELECT id FROM $schema.checkback_database) AS database_id,
    (current_setting('fsync') = 'on' OR EXISTS (SELECT FROM $schema.checkback_schema WHERE allow_fsync_off))::int::bigint AS is_durable,
    pg_postmaster_start_time()::text AS server,
    CASE WHEN current_setting('synchronous_commit') NOT IN ('on', 'remote_apply') THEN set_config('synchronous_commit', 'on', true) END

-- name: insert_ordered_markers
-- The order keys exist and are locked. An UPDATE of several rows might scan their table, and this INSERT cannot.
/*NO LOAD BALANCE*/ WITH markers AS (
    INSERT INTO $schema.checkback_marker (group_id, state, tx_id, topic, message_keys)
    SELECT $group_id, 1, unnest($tx_id), unnest($topic), unnest($message_keys) FROM $schema.checkback_database
    WHERE id = $database_id AND (current_setting('fsync') = 'on' OR EXISTS (SELECT FROM $schema.checkback_schema WHERE allow_fsync_off))
    RETURNING 1
), order_keys AS (
    INSERT INTO $schema.checkback_order (group_id, topic, order_key, home, last_tx_id, updated_hour)
    SELECT $group_id, unnest($order_topic), unnest($order_key), unnest($home), unnest($last_tx_id), unnest($hour)
    WHERE EXISTS (SELECT FROM markers)
    ON CONFLICT (group_id, topic, order_key)
    DO UPDATE SET home = excluded.home, last_tx_id = excluded.last_tx_id, updated_hour = excluded.updated_hour)
SELECT (SELECT id FROM $schema.checkback_database) AS database_id,
    (current_setting('fsync') = 'on' OR EXISTS (SELECT FROM $schema.checkback_schema WHERE allow_fsync_off))::int::bigint AS is_durable,
    pg_postmaster_start_time()::text AS server,
    CASE WHEN current_setting('synchronous_commit') NOT IN ('on', 'remote_apply') THEN set_config('synchronous_commit', 'on', true) END

-- name: insert_tombstone
-- A commit's wait for a standby has no timeout, so the checkback confirms the standby afterwards.
INSERT INTO $schema.checkback_marker (group_id, state, tx_id, topic) SELECT $group_id, 2, $tx_id, $topic
WHERE (current_setting('fsync') = 'on' OR EXISTS (SELECT FROM $schema.checkback_schema WHERE allow_fsync_off))
AND set_config('synchronous_commit', 'local', true) = 'local'
ON CONFLICT (tx_id) DO NOTHING

-- name: select_marker
/*NO LOAD BALANCE*/ SELECT horizon_ms, (SELECT state::bigint FROM $schema.checkback_marker WHERE tx_id = $tx_id) AS state
FROM $schema.checkback_cleaned WHERE producer_group = $group

-- name: select_marker_states
/*NO LOAD BALANCE*/ SELECT tx_id, state::bigint FROM $schema.checkback_marker WHERE tx_id = ANY ($tx_id)

-- name: list_committed_markers
/*NO LOAD BALANCE*/ SELECT tx_id, topic, message_keys FROM $schema.checkback_marker
WHERE group_id = $group_id AND state = 1 AND tx_id > $after AND tx_id < $before ORDER BY tx_id LIMIT 10000

-- name: list_newest_markers
/*NO LOAD BALANCE*/ SELECT tx_id, group_id::bigint, state::bigint FROM $schema.checkback_marker
WHERE tx_id < $before ORDER BY tx_id DESC LIMIT $limit

-- name: raise_marker_horizon
INSERT INTO $schema.checkback_cleaned AS c (producer_group, horizon_ms) VALUES ($group, $horizon_ms)
ON CONFLICT (producer_group) DO UPDATE SET horizon_ms = greatest(c.horizon_ms, excluded.horizon_ms)

-- name: find_old_marker
/*NO LOAD BALANCE*/ SELECT tx_id AS age FROM $schema.checkback_marker
WHERE tx_id >= $start AND tx_id < $end ORDER BY tx_id LIMIT 1 OFFSET $skipped

-- name: delete_old_markers
-- The condition comes twice, because the partitions of a table share their values of ctid. coalesce keeps it from choosing an index.
DELETE FROM $schema.checkback_marker WHERE ctid = ANY (ARRAY(
    SELECT ctid FROM $schema.checkback_marker WHERE tx_id >= $start AND tx_id < $end AND group_id = $group_id AND state = $state
    ORDER BY tx_id LIMIT $limit FOR UPDATE SKIP LOCKED))
AND coalesce(tx_id >= $start AND tx_id < $end AND group_id = $group_id AND state = $state, false)

-- name: lock_order_keys
-- A session that waits for a lock does not notice that its client has given up. A caller's transaction keeps its own setting.
INSERT INTO $schema.checkback_order AS k (group_id, topic, order_key, updated_hour)
SELECT $group_id, unnest($topic), unnest($order_key), $hour
WHERE CASE WHEN $is_borrowed = 0 AND current_setting('lock_timeout') = '0' THEN set_config('lock_timeout', '50s', true) <> '' ELSE true END
ON CONFLICT (group_id, topic, order_key) DO UPDATE SET home = k.home
RETURNING topic, order_key, last_tx_id, home, (SELECT count(*) FROM $schema.checkback_direct_topic d
    WHERE d.producer_group = $group AND convert_to(d.topic, 'UTF8') = k.topic) AS listed

-- name: advance_order_keys
-- Counts the keys that had their predecessors. DO UPDATE sees only the proposed row, so the predecessor follows the 16 bytes of the
-- new id there. A key that had a predecessor and has lost its row is inserted with both, and is not counted.
/*NO LOAD BALANCE*/ WITH advanced AS (
    INSERT INTO $schema.checkback_order AS k (group_id, topic, order_key, home, last_tx_id, updated_hour)
    SELECT $group_id, unnest($order_topic), unnest($order_key), unnest($home), unnest($last_tx_id) || unnest($predecessor), unnest($hour)
    ON CONFLICT (group_id, topic, order_key)
    DO UPDATE SET home = excluded.home, last_tx_id = substr(excluded.last_tx_id, 1, 16), updated_hour = excluded.updated_hour
    WHERE k.last_tx_id = substr(excluded.last_tx_id, 17)
    RETURNING last_tx_id)
SELECT count(*) AS advanced FROM advanced WHERE length(last_tx_id) = 16

-- name: find_old_order_key
/*NO LOAD BALANCE*/ SELECT updated_hour::bigint AS age FROM $schema.checkback_order
WHERE updated_hour >= $start AND updated_hour < $end ORDER BY updated_hour LIMIT 1 OFFSET $skipped

-- name: delete_old_order_keys
-- Within one hour, the pairs let the index skip the rows of other groups.
DELETE FROM $schema.checkback_order WHERE ctid = ANY (ARRAY(
    SELECT ctid FROM $schema.checkback_order
    WHERE (updated_hour, group_id) BETWEEN ($start, $group_id) AND ($end - 1, $group_id) AND group_id = $group_id
    ORDER BY updated_hour LIMIT $limit FOR UPDATE SKIP LOCKED))
AND coalesce(updated_hour >= $start AND updated_hour < $end AND group_id = $group_id, false)

-- name: select_topic_use
/*NO LOAD BALANCE*/ SELECT
    EXISTS (SELECT FROM $schema.checkback_direct_topic WHERE producer_group = $group AND topic = $topic)::int::bigint AS listed,
    EXISTS (SELECT FROM $schema.checkback_outbox
        WHERE producer_group = $group AND topic = $topic AND order_key IS NOT NULL)::int::bigint AS waiting,
    EXISTS (SELECT FROM $schema.checkback_order
        WHERE group_id = $group_id AND topic = convert_to($topic, 'UTF8') AND length(last_tx_id) > 0)::int::bigint AS published

-- name: insert_direct_topic
INSERT INTO $schema.checkback_direct_topic (producer_group, topic) VALUES ($group, $topic) ON CONFLICT DO NOTHING

-- name: delete_direct_topic
DELETE FROM $schema.checkback_direct_topic WHERE producer_group = $group AND topic = $topic

-- name: insert_outbox_row
/*NO LOAD BALANCE*/ WITH message AS (
    INSERT INTO $schema.checkback_outbox (id, created_ms, producer_group, topic, body, tag, message_keys, properties, delay_ms, order_key)
    SELECT $id, $created_ms, $group, $topic, $body, $tag, $message_keys, $properties, $delay_ms, $order_key
    FROM $schema.checkback_database WHERE id = $database_id)
SELECT (SELECT id FROM $schema.checkback_database) AS database_id, pg_postmaster_start_time()::text AS server

-- name: insert_trial_row
INSERT INTO $schema.checkback_outbox (producer_group, topic, body_text, state) VALUES ($group, $topic, 'trial', $state)

-- name: insert_ordered_trial_row
-- The trigger replaces the number. The subqueries see only rows from before that.
INSERT INTO $schema.checkback_outbox AS trial (seq, producer_group, topic, body_text, order_key, state, last_error)
VALUES (0, $group, $topic, 'trial', $order_key, 'rejected', $error)
RETURNING seq, EXISTS (SELECT FROM $schema.checkback_outbox WHERE producer_group = $group)::int::bigint AS was_behind,
    (SELECT count(*) FROM (SELECT order_key FROM $schema.checkback_outbox WHERE seq > trial.seq ORDER BY seq OFFSET 0) later
        WHERE order_key IS NOT NULL) AS later_rows

-- name: select_first_rows
-- Does the work of list_rows_in_state, select_outbox_rows and select_previous_rows. The length of a large body is known without reading it.
-- ANY keeps each search on its index. With equalities, the planner might follow the outbox's primary key and read the rows of all
-- other states or keys, or read all of checkback_order_age for each row. Those indexes would need a sort here.
/*NO LOAD BALANCE*/ SELECT o.*, k.last_tx_id, k.home, previous.seq AS previous_seq, previous.state AS previous_state
FROM (SELECT *, sum(bytes) OVER earlier AS total_bytes, lead(seq) OVER earlier AS next_seq
    FROM (SELECT seq, id, created_ms, producer_group, topic, body, body_text, tag, message_keys, properties, delay_ms, order_key,
            state, last_error, coalesce(length(body), 0) + coalesce(octet_length(body_text), 0) + coalesce(octet_length(tag), 0)
            + coalesce(octet_length(message_keys), 0) + coalesce(octet_length(properties), 0) AS bytes
        FROM $schema.checkback_outbox WHERE producer_group = ANY (ARRAY[$group]) AND state = $state AND seq > $after
        ORDER BY producer_group, seq LIMIT $limit) listed
    WINDOW earlier AS (ORDER BY producer_group, seq ROWS UNBOUNDED PRECEDING)) o
LEFT JOIN LATERAL (SELECT last_tx_id, home FROM $schema.checkback_order WHERE o.order_key IS NOT NULL
    AND group_id = ANY (ARRAY[$group_id]) AND topic = convert_to(o.topic, 'UTF8') AND order_key = convert_to(o.order_key, 'UTF8')
    ORDER BY group_id LIMIT 1) k ON true
LEFT JOIN LATERAL (SELECT seq, state FROM $schema.checkback_outbox WHERE o.order_key IS NOT NULL
    AND order_key IS NOT NULL AND order_key = ANY (ARRAY[o.order_key]) AND topic = o.topic AND producer_group = o.producer_group
    AND seq < o.seq ORDER BY order_key DESC, seq DESC LIMIT 1) previous ON true
WHERE total_bytes <= $max_bytes OR total_bytes = bytes ORDER BY o.producer_group, o.seq

-- name: select_next_state
/*NO LOAD BALANCE*/ SELECT state FROM $schema.checkback_outbox WHERE producer_group = $group AND state > $after ORDER BY state LIMIT 1

-- name: select_unlocked_rows
/*NO LOAD BALANCE*/ SELECT seq FROM $schema.checkback_outbox WHERE seq = ANY ($seq) FOR UPDATE SKIP LOCKED

-- name: list_outbox_rows
/*NO LOAD BALANCE*/ SELECT seq, id, created_ms, producer_group, topic, '' AS body, '' AS body_text, tag, message_keys, properties, delay_ms,
    order_key, state, last_error
FROM $schema.checkback_outbox WHERE seq > $after ORDER BY seq LIMIT $limit

-- name: delete_outbox_rows
DELETE FROM $schema.checkback_outbox WHERE seq = ANY ($seq) AND (convert_to(id, 'UTF8') IN (SELECT unnest($id))) IS TRUE

-- name: discard_outbox_row
DELETE FROM $schema.checkback_outbox WHERE seq = $seq

-- name: set_outbox_state
UPDATE $schema.checkback_outbox SET state = $new_state, last_error = $error
WHERE seq = ANY ($seq) AND (state = $state AND convert_to(id, 'UTF8') IN (SELECT unnest($id))) IS TRUE

-- name: clear_outbox_rejection
UPDATE $schema.checkback_outbox SET state = 'ready', last_error = NULL WHERE seq = $seq AND state = 'rejected'

-- name: select_backlogs
/*NO LOAD BALANCE*/ SELECT producer_group, count(*) AS waiting, count(*) FILTER (WHERE state = 'rejected') AS rejected,
    (extract(epoch FROM now()) * 1000)::bigint - greatest(min(created_ms), 0) AS age_ms, max(seq) AS last_seq
FROM (SELECT seq, producer_group, state, created_ms FROM $schema.checkback_outbox WHERE seq > $after ORDER BY seq LIMIT $limit) page
GROUP BY producer_group

-- name: select_catalog
/*NO LOAD BALANCE*/ SELECT concat_ws(' ', pg_postmaster_start_time(), current_database(), current_user) AS name

-- name: list_other_schemas
/*NO LOAD BALANCE*/ SELECT nspname::text AS name, quote_ident(nspname) AS quoted
FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
WHERE relname IN ('checkback_outbox', 'checkback_lease') AND NOT pg_table_is_visible(c.oid)
    AND has_schema_privilege(n.oid, 'USAGE') AND has_table_privilege(c.oid, 'SELECT') AND NOT row_security_active(c.oid)
GROUP BY nspname HAVING count(*) = 2

-- name: select_leases
-- A lease that ends too late was written before the clock was set back, and counts as expired.
/*NO LOAD BALANCE*/ SELECT producer_group, holder FROM $schema.checkback_lease
WHERE until_ms - (extract(epoch FROM now()) * 1000)::bigint BETWEEN 1 AND 2 * $duration_ms

-- name: acquire_lease
INSERT INTO $schema.checkback_lease AS l (producer_group, holder, until_ms)
VALUES ($group, $holder, (extract(epoch FROM now()) * 1000)::bigint + $duration_ms)
ON CONFLICT (producer_group) DO UPDATE SET holder = excluded.holder, until_ms = excluded.until_ms
WHERE l.holder = excluded.holder OR l.until_ms - (extract(epoch FROM now()) * 1000)::bigint NOT BETWEEN 1 AND 2 * $duration_ms

-- name: release_lease
UPDATE $schema.checkback_lease SET until_ms = 0 WHERE producer_group = $group AND holder = $holder

-- name: insert_inbox_rows
-- The planner would plan each call again if it saw the array, or took it for the 1,000 rows of generate_subscripts.
-- With NOT EXISTS, it might scan the table.
-- A serializable read of the inbox would make unrelated deliveries fail. The text of limit_transaction saves a round trip.
INSERT INTO $schema.checkback_inbox (subscription_id, created_ms, born_ms, row_key, message_id)
SELECT $subscription_id[i], $now_ms, $born_ms[i], new_key, $message_id[i]
FROM unnest((SELECT $row_key)) WITH ORDINALITY AS new_rows (new_key, i)
WHERE (current_setting('fsync') = 'on' OR EXISTS (SELECT FROM $schema.checkback_schema WHERE allow_fsync_off))
AND (SELECT count(*) FROM ($limit_transaction) AS limits) > 0
AND CASE WHEN $earlier_key[i] IS NULL THEN true
    WHEN current_setting('transaction_isolation') <> 'serializable'
    THEN (SELECT 1 FROM $schema.checkback_inbox WHERE row_key = $earlier_key[i]) IS NULL END
ON CONFLICT (row_key) DO NOTHING

-- name: begin_inbox_probe
SAVEPOINT checkback_probe;

-- name: insert_inbox_probe
INSERT INTO $schema.checkback_inbox (subscription_id, created_ms, born_ms, row_key) VALUES (0, 0, 0, $row_key) ON CONFLICT DO NOTHING

-- name: end_inbox_probe
ROLLBACK TO checkback_probe; RELEASE checkback_probe;

-- name: select_inbox_rows
/*NO LOAD BALANCE*/ SELECT row_key, message_id, created_ms, born_ms FROM $schema.checkback_inbox WHERE row_key IN ($row_key, $earlier_key)

-- name: raise_inbox_born
UPDATE $schema.checkback_inbox SET born_ms = greatest(born_ms, $born_ms) WHERE row_key = $row_key

-- name: select_inbox_horizon
/*NO LOAD BALANCE*/ SELECT horizon_ms FROM $schema.checkback_inbox_horizon
WHERE subscription_id = $subscription_id AND allow_until_ms <= $now_ms

-- name: raise_inbox_horizon
INSERT INTO $schema.checkback_inbox_horizon AS h (subscription_id, horizon_ms) VALUES ($subscription_id, $horizon_ms)
ON CONFLICT (subscription_id) DO UPDATE SET horizon_ms = greatest(h.horizon_ms, excluded.horizon_ms)

-- name: select_last_subscription
/*NO LOAD BALANCE*/ SELECT subscription_id FROM $schema.checkback_inbox
WHERE subscription_id BETWEEN $first AND $last ORDER BY subscription_id DESC LIMIT 1

-- name: list_newest_inbox_rows
/*NO LOAD BALANCE*/ SELECT created_ms, born_ms FROM $schema.checkback_inbox
WHERE subscription_id = $subscription_id AND created_ms < $before ORDER BY created_ms DESC LIMIT $limit

-- name: find_inbox_identity
/*NO LOAD BALANCE*/ SELECT count(message_id) AS keyed, min(CASE WHEN message_id = $message_id THEN created_ms END) AS found_ms
FROM (SELECT created_ms, message_id FROM $schema.checkback_inbox
    WHERE subscription_id = $subscription_id AND created_ms >= $start ORDER BY created_ms LIMIT $limit) page

-- name: find_old_inbox_row
/*NO LOAD BALANCE*/ SELECT created_ms AS age FROM $schema.checkback_inbox
WHERE subscription_id = $subscription_id AND created_ms >= $start AND created_ms < $end ORDER BY created_ms LIMIT 1 OFFSET $skipped

-- name: delete_old_inbox_rows
DELETE FROM $schema.checkback_inbox WHERE ctid = ANY (ARRAY(
    SELECT ctid FROM $schema.checkback_inbox i
    WHERE subscription_id = $subscription_id AND created_ms >= $start AND created_ms < $end AND born_ms >= 0 AND born_ms < $horizon_ms
    AND (SELECT 1 FROM $schema.checkback_inbox exemption
        WHERE exemption.row_key = convert_to(concat('checkback_exemption_', i.subscription_id, '_', i.born_ms), 'UTF8')) IS NULL
    ORDER BY created_ms LIMIT $limit FOR UPDATE SKIP LOCKED))
AND coalesce(subscription_id = $subscription_id AND created_ms >= $start AND created_ms < $end
    AND born_ms >= 0 AND born_ms < $horizon_ms, false)

-- name: extend_inbox_exemptions
UPDATE $schema.checkback_inbox SET created_ms = $day WHERE row_key = ANY ($row_key) AND created_ms < $day
AND (created_ms > 0 OR born_ms >= coalesce((SELECT horizon_ms FROM $schema.checkback_inbox_horizon WHERE subscription_id = $subscription_id), 0))

-- name: delete_inbox_exemptions
DELETE FROM $schema.checkback_inbox WHERE row_key = ANY ($row_key) AND created_ms < $day

-- name: select_retentions
/*NO LOAD BALANCE*/ SELECT consumer_group, retention_ms FROM $schema.checkback_inbox_group

-- name: set_retention
INSERT INTO $schema.checkback_inbox_group (consumer_group, retention_ms) VALUES ($group, $retention_ms)
ON CONFLICT (consumer_group) DO UPDATE SET retention_ms = excluded.retention_ms

-- name: release_guard
none

-- name: begin_cleanup
none

-- name: switch_to_wal
none

-- name: restart
none

-- name: select_innodb
none

-- name: select_features
none

-- name: insert_barrier_row
none

-- name: delete_barrier_row
none

-- name: unlock_migrations
none

-- name: check_writes
none

-- name: select_order_keys
none

-- name: select_locked_order_keys
none

-- name: stage_order_keys
none

-- name: update_order_keys
none

-- name: lock_outbox_key
none

-- name: insert_locked_outbox_row
none

-- name: find_old_outbox_key
none

-- name: delete_old_outbox_keys
none

-- name: select_not_durable
none

-- name: select_earlier_keys
none

-- name: list_rows_in_state
none

-- name: select_outbox_rows
none

-- name: select_previous_rows
none
