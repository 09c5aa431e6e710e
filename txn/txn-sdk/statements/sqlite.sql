-- The inbox's statements on SQLite, which has no replicas and no timeouts. docs/reference/sql-contract.md says when each one runs.
-- Each file names every statement once. The word `none` in place of the SQL says that this database does not need it.
-- `$name` is a parameter. A part in braces is repeated for each message, with commas between.

-- name: durable
SELECT 1 FROM pragma_synchronous WHERE synchronous >= 2

-- name: insert
-- The server cannot forbid a handler's commit. So born_ms is negative until `release`, and such a row proves no effect.
INSERT INTO checkback_inbox (subscription_id, created_ms, born_ms, row_key, message_id)
VALUES {($subscription_id, $now_ms, 0 - $born_ms, $row_key, $message_id)} ON CONFLICT (row_key) DO NOTHING

-- name: retain
UPDATE checkback_inbox SET born_ms = $born_ms WHERE row_key = $row_key AND born_ms BETWEEN 0 AND $born_ms

-- name: horizon
-- The result is 0 if the born time has an exemption, whose created_ms is the day on which it ends.
SELECT CASE WHEN (SELECT created_ms FROM checkback_inbox
    WHERE row_key = CAST('checkback_exemption_' || h.subscription_id || '_' || CAST($born_ms AS INTEGER) AS BLOB))
    > CAST($now_ms AS INTEGER) / 86400000 THEN 0 ELSE horizon_ms END AS horizon_ms
FROM checkback_inbox_horizon h
WHERE subscription_id = $subscription_id AND horizon_ms > $born_ms AND allow_until_ms <= $now_ms

-- name: release
UPDATE checkback_inbox SET born_ms = -born_ms WHERE born_ms < 0 AND row_key IN ({$row_key})

-- name: select
SELECT row_key FROM checkback_inbox WHERE born_ms >= 0 AND row_key IN ({$row_key})

-- name: only_schema
none

-- name: default_role
none

-- name: default_path
none

-- name: schema
none

-- name: status
none

-- name: begin
none

-- name: guard
none

-- name: end
none

-- name: prefer_index
none
