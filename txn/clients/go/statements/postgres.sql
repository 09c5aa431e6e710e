-- The inbox's statements on PostgreSQL. docs/reference/sql-contract.md says when each one runs.
-- Each file names every statement once. The word `none` in place of the SQL says that this database does not need it.
-- `$schema` is the result of `schema`, and any other `$name` is a parameter. A part in braces is repeated for each message,
-- with commas between. A parameter outside the braces has one value.
-- Without NO LOAD BALANCE, Pgpool-II may send a query to a standby that lags.

-- name: only_schema
-- Selects no row if there is a choice. A pool may have put this schema on the path, and a handler any other one.
/*NO LOAD BALANCE*/ SELECT quote_ident(min(schemaname)) FROM pg_tables WHERE tablename = 'checkback_inbox'
HAVING count(*) = 1 AND bool_and(schemaname = ANY (current_schemas(false)))

-- name: default_role
SET LOCAL role TO DEFAULT

-- name: default_path
SET LOCAL search_path TO DEFAULT

-- name: schema
/*NO LOAD BALANCE*/ SELECT quote_ident(schemaname) FROM pg_tables WHERE tablename = 'checkback_inbox'
AND schemaname = ANY (current_schemas(false)) ORDER BY array_position(current_schemas(false), schemaname) LIMIT 1

-- name: durable
-- The JSON lets this run on tables of version 1, which lack the column.
/*NO LOAD BALANCE*/ SELECT 1 WHERE current_setting('fsync') = 'on'
OR EXISTS (SELECT FROM $schema.checkback_schema s WHERE to_jsonb(s) ->> 'allow_fsync_off' = 'true')

-- name: status
-- Selects no row on a primary without synchronous standbys. A primary cannot become a standby without a restart, so its start
-- time identifies it. synchronous_standby_names is `[FIRST | ANY] n (names)`, or only names, which means n = 1.
/*NO LOAD BALANCE*/ SELECT (NOT is_standby)::int::bigint AS is_primary,
    (extract(epoch FROM pg_postmaster_start_time()) * 1000000)::bigint AS epoch,
    CASE WHEN NOT is_standby THEN (pg_current_wal_flush_lsn() - '0/0')::bigint END AS written,
    (SELECT (flush_lsn - '0/0')::bigint FROM pg_stat_replication
     WHERE sync_state IN ('sync', 'quorum') AND flush_lsn IS NOT NULL
     ORDER BY flush_lsn DESC LIMIT 1
     OFFSET coalesce(substring(names FROM '^[[:alpha:][:space:]]*([0-9]+)[[:space:]]*[(]')::int, 1) - 1) AS replicated
FROM current_setting('synchronous_standby_names') AS names, pg_is_in_recovery() AS is_standby
WHERE is_standby OR names <> ''

-- name: insert
-- The condition runs once, before the first row. Its settings end with the transaction, and a timeout that is shorter already stays.
INSERT INTO $schema.checkback_inbox (subscription_id, created_ms, born_ms, row_key, message_id)
SELECT * FROM (VALUES {(CAST($subscription_id AS bigint), CAST($now_ms AS bigint), CAST($born_ms AS bigint),
    CAST($row_key AS bytea), CAST($message_id AS bytea))}) AS new_rows
WHERE 3 = (SELECT cardinality(set_config('synchronous_commit',
        CASE current_setting('synchronous_commit') WHEN 'remote_apply' THEN 'remote_apply' ELSE 'on' END, true)
    || ARRAY(SELECT set_config(name, least(nullif(extract(epoch FROM current_setting(name)::interval) * 1000, 0),
            CAST($timeout_ms AS bigint))::bigint::text, true)
        FROM (VALUES ('statement_timeout'), ('idle_in_transaction_session_timeout')) AS timeouts (name))))
ON CONFLICT (row_key) DO NOTHING

-- name: retain
UPDATE $schema.checkback_inbox SET born_ms = $born_ms WHERE row_key = $row_key AND born_ms < $born_ms

-- name: horizon
-- The result is 0 if the born time has an exemption, whose created_ms is the day on which it ends.
/*NO LOAD BALANCE*/ SELECT CASE WHEN (SELECT created_ms FROM $schema.checkback_inbox
    WHERE row_key = convert_to(concat('checkback_exemption_', h.subscription_id, '_', CAST($born_ms AS bigint)), 'UTF8'))
    > CAST($now_ms AS bigint) / 86400000 THEN 0 ELSE horizon_ms END AS horizon_ms
FROM $schema.checkback_inbox_horizon h
WHERE subscription_id = $subscription_id AND horizon_ms > $born_ms AND allow_until_ms <= $now_ms

-- name: guard
-- A commit runs the query of each open cursor WITH HOLD. This query fails, so the commit rolls back.
DECLARE checkback_handler CURSOR WITH HOLD FOR SELECT concat('checkback: a handler must not commit')::integer

-- name: release
CLOSE checkback_handler

-- name: prefer_index
-- While the table is small, the planner would scan it. A prepared statement keeps that plan until the next ANALYZE.
/*NO LOAD BALANCE*/ SELECT set_config('enable_seqscan', 'off', true)

-- name: select
/*NO LOAD BALANCE*/ SELECT row_key FROM $schema.checkback_inbox WHERE row_key IN ({$row_key})

-- name: begin
none

-- name: end
none
