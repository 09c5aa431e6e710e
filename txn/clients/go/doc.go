// Package checkback publishes a message if and only if a database transaction commits, and consumes a message with one
// effect in the database. It works with database/sql and the libraries on top of it.
// Package checkbackgorm adds GORM, checkbackpgx adds pgx, and checkbacktest reads published messages in tests.
//
// A [Publisher] inserts a row into the outbox table in the caller's transaction, on PostgreSQL, MySQL, MariaDB or SQLite.
// The relay (mq relay) moves the committed rows to the broker, so it must run on the same database.
//
// An [Inbox] records each message in the transaction of its handler, on the same databases. A [Consumer] feeds
// an inbox from a topic. An [AtLeastOnceConsumer] runs a handler without a database.
package checkback
