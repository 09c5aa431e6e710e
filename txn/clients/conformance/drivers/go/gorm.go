// The variants for GORM.

package main

import (
	"context"
	"database/sql"

	"checkback.example/checkback"
	"checkback.example/checkback/checkbackgorm"
	"gorm.io/driver/mysql"
	"gorm.io/driver/postgres"
	"gorm.io/gorm"
	"gorm.io/gorm/logger"
)

// gormSession is a pool or a transaction, as in GORM.
type gormSession struct{ db *gorm.DB }

func openGorm(sqlDB *sql.DB, dialect checkback.Dialect) (pool, error) {
	dialector := postgres.New(postgres.Config{Conn: sqlDB})
	if dialect == checkback.MySQL {
		dialector = mysql.New(mysql.Config{Conn: sqlDB})
	}
	// The default logger writes to standard output.
	db, err := gorm.Open(dialector, &gorm.Config{PrepareStmt: *variant == "gorm-prepared", Logger: logger.Discard})
	return gormSession{db}, err
}

func (s gormSession) transact(ctx context.Context, body func(transaction) error) error {
	return s.db.WithContext(ctx).Transaction(func(tx *gorm.DB) error { return body(gormSession{tx}) })
}

func (s gormSession) publishWithoutTransaction(c command) error { return c.publish(s, message(c.key)) }

func (s gormSession) consume(c command) error {
	newInbox := func(db database, config checkback.InboxConfig) (*checkback.Inbox[*gorm.DB], error) {
		return checkbackgorm.NewInbox(db.pool.(gormSession).db, config)
	}
	return startConsumer(c, newInbox, func(tx *gorm.DB) transaction { return gormSession{tx} })
}

type keyRow struct{ OrderKey string }

func (s gormSession) insert(ctx context.Context, table, key string) error {
	return s.db.WithContext(ctx).Table(table).Create(&keyRow{key}).Error
}

func (s gormSession) exec(ctx context.Context, statement string) error {
	return s.db.WithContext(ctx).Exec(statement).Error
}

func (s gormSession) publish(ctx context.Context, publisher *checkback.Publisher, message checkback.Message) error {
	return checkbackgorm.Publish(publisher, s.db.WithContext(ctx), message)
}

func (s gormSession) queryInt(ctx context.Context, query string) (value int, err error) {
	err = s.db.WithContext(ctx).Raw(query).Scan(&value).Error
	return value, err
}

func (s gormSession) commit(ctx context.Context) error { return s.db.WithContext(ctx).Commit().Error }

func (s gormSession) rollback(context.Context) error { return s.db.Rollback().Error }
