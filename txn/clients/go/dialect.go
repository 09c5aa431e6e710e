// The statements of the SQL contract (docs/reference/sql-contract.md) for each database.

package checkback

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
)

// Dialect names the kind of database, which database/sql does not reveal.
type Dialect string

const (
	// PostgreSQL is the dialect of PostgreSQL.
	PostgreSQL Dialect = "postgres"
	// MySQL is the dialect of MySQL and MariaDB.
	MySQL Dialect = "mysql"
	// SQLite is the dialect of SQLite. It has a publisher, but no inbox.
	SQLite Dialect = "sqlite"
)

const outboxColumns = `producer_group, topic, body, tag, message_keys, properties, delay_ms, order_key`

var insertOutbox = map[Dialect]string{
	PostgreSQL: `INSERT INTO checkback_outbox (` + outboxColumns + `) VALUES ($1, $2, $3, $4, $5, $6, $7, $8)`,
	MySQL:      `INSERT INTO checkback_outbox (` + outboxColumns + `) VALUES (?, ?, ?, ?, ?, ?, ?, ?)`,
	SQLite:     `INSERT INTO checkback_outbox (` + outboxColumns + `) VALUES (?, ?, ?, ?, ?, ?, ?, ?)`,
}

const (
	// The comment lets MariaDB lock a row that has changed since the transaction's snapshot. MySQL ignores it.
	mysqlLockOrderKey = `/*M!101108 SET STATEMENT innodb_snapshot_isolation = OFF FOR */ INSERT INTO checkback_outbox_key
		(producer_group, topic, order_key) VALUES (?, ?, ?) ON DUPLICATE KEY UPDATE version = version + 1`
	// If the group orders the topic with half messages, the subquery finds no row, and a constraint rejects the message.
	mysqlInsertOrdered = `INSERT INTO checkback_outbox (` + outboxColumns + `, key_version) VALUES (?, ?, ?, ?, ?, ?, ?, ?,
		(SELECT version FROM checkback_outbox_key k LEFT JOIN checkback_direct_topic d USING (producer_group, topic)
		WHERE k.producer_group = ? AND k.topic = ? AND k.order_key = ? AND d.topic IS NULL))`
)

type inboxStatements struct {
	insertInbox    string
	selectInbox    string
	raiseInboxBorn string
	selectHorizon  string
}

// postgresDurable is true if the commit will be durable. It also turns synchronous_commit on for the transaction.
const postgresDurable = `current_setting('fsync') = 'on' AND set_config('synchronous_commit',
	CASE current_setting('synchronous_commit') WHEN 'remote_apply' THEN 'remote_apply' ELSE 'on' END, true) <> 'off'`

// onPrimary keeps Pgpool-II from sending a query to a standby. It must be the first text of the query.
const onPrimary = `/*NO LOAD BALANCE*/ `

const (
	intoInbox     = `INTO checkback_inbox (subscription_id, created_ms, born_ms, row_key, message_id) `
	selectInbox   = onPrimary + `SELECT born_ms, COALESCE(LENGTH(message_id) = 0, FALSE) FROM checkback_inbox WHERE `
	selectHorizon = onPrimary + `SELECT horizon_ms FROM checkback_inbox_horizon WHERE `
)

const (
	postgresInsertInbox = `INSERT ` + intoInbox + `SELECT $1::bigint, $2::bigint, $3::bigint, $4::bytea, $5::bytea
		WHERE ` + postgresDurable
	postgresSkipDuplicate = ` ON CONFLICT (row_key) DO NOTHING`
	// A commit runs the query of each open cursor WITH HOLD. This query fails, so the commit rolls back.
	postgresForbidCommit = `DECLARE checkback_handler CURSOR WITH HOLD FOR
		SELECT concat('checkback: a handler must not end its transaction: return nil instead')::integer`
	// This fails in any other transaction. Unlike a query for the inbox row, it takes no predicate lock.
	postgresAllowCommit = `CLOSE checkback_handler`
	// MySQL cannot forbid a commit. So a row has an empty message_id until its handler has returned.
	mysqlFinishInbox = `UPDATE checkback_inbox SET message_id = ? WHERE row_key = ? AND LENGTH(message_id) = 0`
)

var dialects = map[Dialect]*inboxStatements{
	PostgreSQL: {
		insertInbox:    postgresInsertInbox + postgresSkipDuplicate,
		selectInbox:    selectInbox + `row_key = $1`,
		raiseInboxBorn: `UPDATE checkback_inbox SET born_ms = GREATEST(born_ms, $1) WHERE row_key = $2`,
		selectHorizon:  selectHorizon + `subscription_id = $1 AND horizon_ms > $2 AND allow_until_ms <= $3`,
	},
	MySQL: {
		// IGNORE would also cut a long value, so the inbox checks lengths first.
		insertInbox:    `INSERT IGNORE ` + intoInbox + `VALUES (?, ?, ?, ?, ?)`,
		selectInbox:    selectInbox + `row_key = ?`,
		raiseInboxBorn: `UPDATE checkback_inbox SET born_ms = GREATEST(born_ms, ?) WHERE row_key = ?`,
		selectHorizon:  selectHorizon + `subscription_id = ? AND horizon_ms > ? AND allow_until_ms <= ?`,
	},
}

// mysqlError finds the number in an error's text, because MySQL's driver has no method for it.
var mysqlError = regexp.MustCompile(`\bError (\d{4})(?: \(\w{5}\))?: `)

// errorCode returns PostgreSQL's SQLSTATE or MySQL's error number, without importing a driver. For an error that no
// server has sent, it returns "".
func errorCode(err error) string {
	if err == nil {
		return ""
	}
	var state interface{ SQLState() string }
	if errors.As(err, &state) {
		return state.SQLState()
	}
	if match := mysqlError.FindStringSubmatch(err.Error()); match != nil {
		return match[1]
	}
	return ""
}

// isConflict recognises a deadlock or a serialization failure.
func isConflict(err error) bool {
	return slices.Contains([]string{"40001", "40P01", "1213", "1020"}, errorCode(err))
}

func isReadOnly(err error) bool {
	return slices.Contains([]string{"25006", "1290", "1792", "1836"}, errorCode(err))
}

// explainMissingTable adds advice to a missing-table error. Other errors pass through.
func explainMissingTable(err error) error {
	if code := errorCode(err); code == "42P01" || code == "1146" {
		return fmt.Errorf("apply the migration that `txn-relay schema` prints, or start txn-relay with `--create-tables`: %w", err)
	}
	return err
}
