// The commands `ent` and `go-zero`: an order and its message in a transaction of that framework. They take the options
// `order` and `end` of `publish`.

package main

import (
	"context"

	"checkback.example/checkback"
	entsql "entgo.io/ent/dialect/sql"
	"github.com/zeromicro/go-zero/core/logx"
	"github.com/zeromicro/go-zero/core/stores/sqlx"
)

// go-zero logs each statement to standard output.
func init() { logx.Disable() }

func (c command) orderWithEnt() error {
	dialect := string(c.db.dialect)
	tx, err := entsql.OpenDB(dialect, c.db.sqlDB).Tx(c.ctx)
	if err != nil {
		return err
	}
	defer tx.Rollback()
	insert, values := entsql.Dialect(dialect).Insert("orders").Columns("order_key").Values(c.key).Query()
	if err := tx.Exec(c.ctx, insert, values, nil); err != nil {
		return err
	}
	// With the feature sql/execquery, a generated ent.Tx calls the ExecContext of this type.
	if err := c.publishAndEnd(tx.(*entsql.Tx)); err != nil {
		return err
	}
	return tx.Commit()
}

func (c command) orderWithGoZero() error {
	return sqlx.NewSqlConnFromDB(c.db.sqlDB).TransactCtx(c.ctx, func(ctx context.Context, session sqlx.Session) error {
		if _, err := session.ExecCtx(ctx, insertKey(c.db.dialect, "orders"), c.key); err != nil {
			return err
		}
		return c.publishAndEnd(checkback.ExecFunc(session.ExecCtx))
	})
}

func (c command) publishAndEnd(tx checkback.Tx) error {
	event := message(c.key)
	event.OrderKey = c.option("order")
	if err := c.publisher.Publish(c.ctx, tx, event); err != nil {
		return err
	}
	return c.end()
}
