-- The inbox's statements on MySQL and MariaDB. docs/reference/sql-contract.md says when each one runs.
-- Each file names every statement once. The word `none` in place of the SQL says that this database does not need it.
-- `$schema` is the result of `schema`, and any other `$name` is a parameter. A part in braces is repeated for each message,
-- with commas between.

-- name: schema
SELECT CAST(CONCAT('`', REPLACE(DATABASE(), '`', '``'), '`') AS CHAR) FROM DUAL WHERE DATABASE() IS NOT NULL

-- name: durable
-- MariaDB's 3 syncs once more than 1. Recovery reads in the binary log whether a transaction committed.
-- With a log of statements, a replica gets other rows than its primary.
SELECT 1 FROM DUAL WHERE @@innodb_flush_log_at_trx_commit IN (1, 3)
AND (@@log_bin = 0 OR (@@sync_binlog = 1 AND @@binlog_format <> 'STATEMENT' AND @@GLOBAL.binlog_format <> 'STATEMENT'))

-- name: status
-- Selects no row on a primary without semi-synchronous replication, which shows no positions. While it is on, the replica has
-- acknowledged every commit that the server has not counted in no_tx. So that count is a part of the epoch.
-- A reader of Aurora sets only innodb_read_only. Each server runs only its own kind of comment.
SELECT CAST(CONCAT(@@read_only) IN ('0', 'OFF') AND @@innodb_read_only = 0 AS SIGNED) AS is_primary,
    CAST(CRC32(CONCAT_WS(' ', @@server_id, unacknowledged)) AS SIGNED) AS epoch, CAST(0 AS SIGNED) AS written,
    CASE WHEN is_on AND has_replicas THEN CAST(0 AS SIGNED) END AS replicated
FROM (
    SELECT MAX(CASE WHEN variable_name LIKE '%no_tx' THEN variable_value END) AS unacknowledged,
        MAX(variable_name LIKE '%status' AND variable_value = 'ON') AS is_on,
        MAX(variable_name LIKE '%clients' AND variable_value <> '0') AS has_replicas
    FROM /*M! information_schema.global_status */ /*!50700 performance_schema.global_status */
    WHERE variable_name LIKE 'rpl_semi_sync_master%' OR variable_name LIKE 'rpl_semi_sync_source%') AS semi_sync
WHERE CONCAT(@@read_only) NOT IN ('0', 'OFF') OR @@innodb_read_only <> 0 OR EXISTS (
    SELECT * FROM /*M! information_schema.global_variables */ /*!50700 performance_schema.global_variables */
    WHERE variable_name IN ('rpl_semi_sync_master_enabled', 'rpl_semi_sync_source_enabled') AND variable_value = 'ON')

-- name: begin
SET @checkback_wait_timeout = COALESCE(@checkback_wait_timeout, @@wait_timeout),
    SESSION wait_timeout = CAST(LEAST(@@wait_timeout, $timeout_ms DIV 1000 + 1) AS UNSIGNED)

-- name: insert
-- The server cannot forbid a handler's commit. So born_ms is negative until `release`, and such a row proves no effect.
-- IGNORE would also cut a long value, so the inbox checks lengths first.
INSERT IGNORE INTO $schema.checkback_inbox (subscription_id, created_ms, born_ms, row_key, message_id)
VALUES {($subscription_id, $now_ms, 0 - $born_ms, $row_key, $message_id)}

-- name: retain
-- MySQL shows a commit before it is on disk and on the replica. This always changes the row, so that its own commit waits for both.
UPDATE $schema.checkback_inbox SET born_ms = GREATEST(born_ms, $born_ms), created_ms = created_ms + 1
WHERE row_key = $row_key AND born_ms >= 0

-- name: horizon
-- The result is 0 if the born time has an exemption, whose created_ms is the day on which it ends.
SELECT CASE WHEN (SELECT created_ms FROM $schema.checkback_inbox
    WHERE row_key = CAST(CONCAT('checkback_exemption_', h.subscription_id, '_', CAST($born_ms AS SIGNED)) AS BINARY))
    > CAST($now_ms AS SIGNED) / 86400000 THEN 0 ELSE horizon_ms END AS horizon_ms
FROM $schema.checkback_inbox_horizon h
WHERE subscription_id = $subscription_id AND horizon_ms > $born_ms AND allow_until_ms <= $now_ms

-- name: release
UPDATE $schema.checkback_inbox FORCE INDEX (PRIMARY) SET born_ms = -born_ms WHERE born_ms < 0 AND row_key IN ({$row_key})

-- name: end
-- The timeout would otherwise close the connection while it is idle in its pool.
SET SESSION wait_timeout = CAST(COALESCE(@checkback_wait_timeout, @@wait_timeout) AS UNSIGNED), @checkback_wait_timeout = NULL

-- name: select
SELECT row_key FROM $schema.checkback_inbox WHERE born_ms >= 0 AND row_key IN ({$row_key})

-- name: only_schema
none

-- name: default_role
none

-- name: default_path
none

-- name: guard
none

-- name: prefer_index
none
