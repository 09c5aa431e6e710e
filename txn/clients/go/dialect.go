// The statements that publish (docs/reference/sql-contract.md), and the errors of each database.

package checkback

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
)

// Dialect names the kind of database, which database/sql does not reveal.
type Dialect string

const (
	// PostgreSQL is the dialect of PostgreSQL.
	PostgreSQL Dialect = "postgres"
	// MySQL is the dialect of MySQL and MariaDB.
	MySQL Dialect = "mysql"
	// SQLite is the dialect of SQLite.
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

// errorCodes returns PostgreSQL's SQLSTATEs and MySQL's error numbers among the causes of err. It imports no driver, because
// that would register it.
func errorCodes(err error) []string {
	switch cause := err.(type) {
	case interface{ SQLState() string }: // pgx and lib/pq
		return []string{cause.SQLState()}
	case interface{ Field(byte) string }: // bun's pgdriver
		return []string{cause.Field('C')}
	case interface{ Unwrap() error }:
		return errorCodes(cause.Unwrap())
	case interface{ Unwrap() []error }:
		var codes []string
		for _, each := range cause.Unwrap() {
			codes = append(codes, errorCodes(each)...)
		}
		return codes
	}
	// The error of MySQL's driver has an exported field, but no method.
	if value := reflect.Indirect(reflect.ValueOf(err)); value.Kind() == reflect.Struct && value.Type().Name() == "MySQLError" {
		return []string{fmt.Sprint(value.FieldByName("Number"))}
	}
	return nil
}

func hasCode(err error, codes ...string) bool {
	return slices.ContainsFunc(errorCodes(err), func(code string) bool { return slices.Contains(codes, code) })
}

// isConflict recognises a deadlock or a serialization failure.
func isConflict(err error) bool {
	// Group Replication aborts a commit with 1180, which stands for any error of InnoDB.
	return hasCode(err, "40001", "40P01", "1213", "1020", "3101") || (hasCode(err, "1180") && strings.Contains(err.Error(), "Lock deadlock"))
}

// isViolation recognises those constraints that PostgreSQL can defer to the commit.
func isViolation(err error) bool { return hasCode(err, "23503", "23505", "23P01") }

// isGuardMissing recognises that PostgreSQL's transaction has failed or ended before the statement release.
func isGuardMissing(err error) bool { return hasCode(err, "25P02", "34000") }

func isReadOnly(err error) bool {
	return errors.Is(err, errReadOnly) || hasCode(err, "25006", "1290", "1792", "1836")
}

const migrationAdvice = "apply the migration that `mq outbox schema` prints, or start `mq relay` with `--create-tables`"

// explainMissingTable adds advice to a missing-table error. Other errors pass through.
func explainMissingTable(err error) error {
	if hasCode(err, "42P01", "1146") {
		return fmt.Errorf("%s: %w", migrationAdvice, err)
	}
	return err
}
