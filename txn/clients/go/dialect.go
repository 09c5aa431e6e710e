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
)

type statements struct {
	selectRegisteredID string
	insertMarker       string
	insertInbox        string
	selectInbox        string
	raiseInboxBorn     string
	selectHorizon      string
	lockOrder          string
	updateOrder        string
	// selectOrder is empty if lockOrder returns the row.
	selectOrder string
}

// postgresDurable is true if the commit will be durable. It also turns synchronous_commit on for the transaction.
const postgresDurable = `current_setting('fsync') = 'on' AND set_config('synchronous_commit',
	CASE current_setting('synchronous_commit') WHEN 'remote_apply' THEN 'remote_apply' ELSE 'on' END, true) <> 'off'`

// onPrimary keeps Pgpool-II from sending a query to a standby. It must be the first text of the query.
const onPrimary = `/*NO LOAD BALANCE*/ `

// withoutSnapshotCheck lets MariaDB lock a row that has changed since the transaction's snapshot. MySQL ignores it.
const withoutSnapshotCheck = `/*M!101108 SET STATEMENT innodb_snapshot_isolation = OFF FOR */ `

const (
	selectDatabaseID   = onPrimary + `SELECT id FROM checkback_database`
	selectRegisteredID = onPrimary + `SELECT d.id FROM checkback_database d, checkback_cleaned c WHERE c.producer_group = `
	intoMarker         = `INTO checkback_marker (tx_id, producer_group, topic, state, mode, created_ms, message_keys) `
	intoOrder          = `INTO checkback_order (producer_group, topic, order_key, updated_hour) `
	intoInbox          = `INTO checkback_inbox (subscription_id, created_ms, born_ms, row_key, message_id) `
	selectInbox        = onPrimary + `SELECT born_ms, COALESCE(LENGTH(message_id) = 0, FALSE) FROM checkback_inbox WHERE `
	selectHorizon      = onPrimary + `SELECT horizon_ms FROM checkback_inbox_horizon WHERE `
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

var dialects = map[Dialect]*statements{
	PostgreSQL: {
		selectRegisteredID: selectRegisteredID + `$1`,
		insertMarker: `INSERT ` + intoMarker + `SELECT $1::bytea, $2::text, $3::text, 1, 0, $4::bigint, $5::bytea
			FROM checkback_database WHERE id = $6 AND ` + postgresDurable,
		insertInbox:    postgresInsertInbox + postgresSkipDuplicate,
		selectInbox:    selectInbox + `row_key = $1`,
		raiseInboxBorn: `UPDATE checkback_inbox SET born_ms = GREATEST(born_ms, $1) WHERE row_key = $2`,
		selectHorizon:  selectHorizon + `subscription_id = $1 AND horizon_ms > $2 AND allow_until_ms <= $3`,
		lockOrder: `INSERT ` + intoOrder + `VALUES ($1, $2, $3, $4)
			ON CONFLICT (producer_group, topic, order_key) DO UPDATE SET home = checkback_order.home RETURNING last_tx_id, home`,
		updateOrder: `UPDATE checkback_order SET last_tx_id = $1, home = $2, updated_hour = $3
			WHERE producer_group = $4 AND topic = $5 AND order_key = $6`,
	},
	MySQL: {
		selectRegisteredID: selectRegisteredID + `?`,
		insertMarker:       `INSERT ` + intoMarker + `SELECT ?, ?, ?, 1, 0, ?, ? FROM checkback_database WHERE id = ?`,
		// IGNORE would also cut a long value, so the inbox checks lengths first.
		insertInbox:    `INSERT IGNORE ` + intoInbox + `VALUES (?, ?, ?, ?, ?)`,
		selectInbox:    selectInbox + `row_key = ?`,
		raiseInboxBorn: `UPDATE checkback_inbox SET born_ms = GREATEST(born_ms, ?) WHERE row_key = ?`,
		selectHorizon:  selectHorizon + `subscription_id = ? AND horizon_ms > ? AND allow_until_ms <= ?`,
		lockOrder:      withoutSnapshotCheck + `INSERT ` + intoOrder + `VALUES (?, ?, ?, ?) ON DUPLICATE KEY UPDATE home = home`,
		updateOrder: withoutSnapshotCheck + `UPDATE checkback_order SET last_tx_id = ?, home = ?, updated_hour = ?
			WHERE producer_group = ? AND topic = ? AND order_key = ?`,
		selectOrder: withoutSnapshotCheck + `SELECT last_tx_id, home FROM checkback_order
			WHERE producer_group = ? AND topic = ? AND order_key = ? FOR UPDATE`,
	},
}

func (d Dialect) statements() (*statements, error) {
	if found := dialects[d]; found != nil {
		return found, nil
	}
	return nil, errors.New("the dialect must be checkback.PostgreSQL or checkback.MySQL")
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

// explainMissingTable wraps a missing-table error in [ErrNoChecker], with advice. Other errors pass through.
func explainMissingTable(err error) error {
	if code := errorCode(err); code == "42P01" || code == "1146" {
		return fmt.Errorf("%w: %s (%w)", ErrNoChecker, migrationAdvice, err)
	}
	return err
}
