// Package checkbacktest lets a test assert what its transactions have published. It needs a database with Checkback's
// migration and no broker. No relay may run there, because a relay deletes the rows that it publishes.
package checkbacktest

import (
	"context"
	"database/sql"
	"encoding/json"
	"strings"
	"time"

	"checkback.example/checkback"
)

// TB is the part of [testing.TB] that this package uses.
type TB interface {
	Helper()
	Fatalf(format string, args ...any)
}

// Querier is a *sql.DB, or a *sql.Tx that encloses the whole test.
type Querier interface {
	QueryContext(ctx context.Context, query string, args ...any) (*sql.Rows, error)
}

const selectOutbox = `SELECT topic, body, COALESCE(tag, ''), COALESCE(message_keys, ''), COALESCE(properties, 'null'),
	COALESCE(delay_ms, 0), COALESCE(order_key, '') FROM checkback_outbox ORDER BY seq`

// Published returns all messages in the outbox table, oldest first. An error of the database fails the test.
func Published(t TB, db Querier) []checkback.Message {
	t.Helper()
	messages, err := readOutbox(db)
	if err != nil {
		t.Fatalf("checkbacktest: read checkback_outbox: %v", err)
	}
	return messages
}

func readOutbox(db Querier) ([]checkback.Message, error) {
	rows, err := db.QueryContext(context.Background(), selectOutbox)
	if err != nil {
		return nil, err
	}
	defer rows.Close()
	var messages []checkback.Message
	for rows.Next() {
		var message checkback.Message
		var keys, properties string
		var delayMs int64
		if err := rows.Scan(&message.Topic, &message.Body, &message.Tag, &keys, &properties, &delayMs, &message.OrderKey); err != nil {
			return nil, err
		}
		if err := json.Unmarshal([]byte(properties), &message.Properties); err != nil {
			return nil, err
		}
		if keys != "" {
			message.Keys = strings.Split(keys, " ")
		}
		message.Delay = time.Duration(delayMs) * time.Millisecond
		messages = append(messages, message)
	}
	return messages, rows.Err()
}
