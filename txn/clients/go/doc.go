// Package checkback publishes a message if and only if a database transaction commits, and consumes a message with one
// effect in the database. It works with database/sql on PostgreSQL, MySQL and MariaDB.
// Package checkbackgorm adds GORM, checkbackpgx adds pgx, and checkbacktest records messages in tests.
//
// A [Publisher] writes a marker row in the caller's transaction and sends a half message. It never sends a verdict. The
// process txn-checker reads the marker and gives the verdict, so it must run on the same database.
//
// An [Inbox] records each message in the transaction of its handler, and a [Consumer] feeds an inbox from a topic.
package checkback
