// The variants for GORM, and the sessions of GORM that the library cannot protect.

package main

import (
	"context"
	"database/sql"
	"errors"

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

type hookedOrder struct {
	OrderKey  string
	publisher *checkback.Publisher
}

func (o *hookedOrder) BeforeCreate(tx *gorm.DB) error {
	return checkbackgorm.Publish(o.publisher, tx, message(o.OrderKey))
}

func (s gormSession) mistakes() []mistake {
	inHook := func(session *gorm.Session) func(command) error {
		return func(c command) error {
			return s.db.Session(session).Table("orders").Create(&hookedOrder{c.key, c.publisher}).Error
		}
	}
	dryRun := func(tx *gorm.DB) *gorm.DB { return tx.Session(&gorm.Session{DryRun: true}) }
	failed := func(tx *gorm.DB) *gorm.DB { return tx.Table("orders").Where("1 = 0").Take(&keyRow{}) }
	wrapped := func(tx *gorm.DB) *gorm.DB { return withWrapper(tx, tx.Statement.ConnPool.(gorm.Tx)) }
	return []mistake{
		{inHook(&gorm.Session{SkipDefaultTransaction: true}), "without SkipDefaultTransaction", inHook(&gorm.Session{})},
		{s.commitDespiteError(dryRun), "without DryRun", command.commitOrder},
		{s.commitDespiteError(failed), "earlier error", command.commitOrder},
		{s.commitDespiteError(wrapped), "pass its *sql.Tx to Publisher.Publish", s.orderBesideWrapper},
	}
}

// commitDespiteError inserts an order, publishes in the derived session, and tries to commit.
func (s gormSession) commitDespiteError(derive func(*gorm.DB) *gorm.DB) func(command) error {
	return func(c command) error {
		tx := s.db.Begin()
		defer tx.Commit()
		if err := c.insert(gormSession{tx}); err != nil {
			return err
		}
		return checkbackgorm.Publish(c.publisher, derive(tx), message(c.key))
	}
}

// withWrapper returns a session in which an unknown type wraps tx, as a plugin's would.
func withWrapper(db *gorm.DB, tx gorm.Tx) *gorm.DB {
	session := db.WithContext(context.Background())
	session.Statement.ConnPool = &struct{ gorm.Tx }{tx}
	return session
}

func (s gormSession) orderBesideWrapper(c command) error {
	tx, err := c.db.sqlDB.Begin()
	if err != nil {
		return err
	}
	return errors.Join(c.insert(gormSession{withWrapper(s.db, tx)}), c.publisher.Publish(c.ctx, tx, message(c.key)), tx.Commit())
}
