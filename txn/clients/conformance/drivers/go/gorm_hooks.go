// The command `hook KEY STATEMENT`: a statement of GORM whose hook publishes KEY.

package main

import (
	"cmp"
	"fmt"

	"checkback.example/checkback/checkbackgorm"
	"gorm.io/gorm"
	"gorm.io/plugin/dbresolver"
)

type hookedOrder struct {
	OrderKey string
	command  command
}

func (*hookedOrder) TableName() string { return "orders" }

func (o *hookedOrder) BeforeCreate(tx *gorm.DB) error {
	return checkbackgorm.Publish(o.command.publisher, tx, message(o.OrderKey))
}

func (c command) createWithHook(db *gorm.DB) error { return db.Create(&hookedOrder{c.key, c}).Error }

func (s gormSession) runHookCase(c command) error {
	switch c.arguments[0] {
	case "create":
		return c.createWithHook(s.db)
	case "create-dry-run":
		return c.createWithHook(s.db.Session(&gorm.Session{DryRun: true}))
	case "create-in-transaction":
		return s.db.Transaction(func(tx *gorm.DB) error { return cmp.Or(c.createWithHook(tx), c.end()) })
	case "create-resolved":
		// The default database is another one, and dbresolver sends orders to that of --database.
		other, err := openNamed(c.option("default"))
		if err != nil {
			return err
		}
		db := other.pool.(gormSession).db
		if err := db.Use(dbresolver.Register(dbresolver.Config{Sources: []gorm.Dialector{s.db.Dialector}}, "orders")); err != nil {
			return err
		}
		return c.createWithHook(db)
	}
	return fmt.Errorf("unknown case %q", c.arguments[0])
}

func (s gormSession) hookWithoutTransaction() mistake {
	return mistake{
		attempt: func(c command) error {
			return c.createWithHook(s.db.Session(&gorm.Session{SkipDefaultTransaction: true}))
		},
		advice: "without SkipDefaultTransaction",
		follow: func(c command) error { return c.createWithHook(s.db) },
	}
}
