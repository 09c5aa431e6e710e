// The command `hook KEY STATEMENT`: a statement of GORM whose hook publishes KEY.

package main

import (
	"cmp"
	"fmt"

	"checkback.example/checkback/checkbackgorm"
	"gorm.io/gorm"
	"gorm.io/gorm/clause"
	"gorm.io/plugin/dbresolver"
)

// savedOrder needs the column `amount`, which the test adds.
type savedOrder struct {
	OrderKey string `gorm:"primaryKey"`
	Amount   int
	command  *command
}

func (*savedOrder) TableName() string { return "orders" }

func (o *savedOrder) BeforeSave(tx *gorm.DB) error  { return o.publish(tx, "before") }
func (o *savedOrder) AfterSave(tx *gorm.DB) error   { return o.publish(tx, "after") }
func (o *savedOrder) AfterDelete(tx *gorm.DB) error { return o.publish(tx, "after") }

func (o *savedOrder) publish(tx *gorm.DB, when string) error {
	c := o.command
	if when != cmp.Or(c.option("when"), "after") {
		return nil
	}
	if c.option("context") == "own" {
		tx = tx.WithContext(c.ctx)
	}
	return checkbackgorm.Publish(c.publisher, tx, message(c.key))
}

func (s gormSession) runHookCase(c command) error {
	order := &savedOrder{OrderKey: c.key, command: &c}
	switch c.arguments[0] {
	case "save":
		return s.db.Save(order).Error
	case "save-invalid":
		order.Amount = -1
		return s.db.Save(order).Error
	case "save-in-transaction":
		return s.db.Transaction(func(tx *gorm.DB) error { return tx.Save(order).Error })
	case "update-stale":
		return s.db.Model(order).Where("amount = 7").Update("amount", 8).Error
	case "save-stale":
		return s.db.Select("*").Where("amount = 7").Save(order).Error
	case "update-all":
		return s.db.Select("*").Updates(order).Error
	case "delete":
		return s.db.Delete(order).Error
	case "create-if-new":
		return s.db.Clauses(clause.OnConflict{DoNothing: true}).Create(order).Error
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
		return db.Create(order).Error
	}
	return fmt.Errorf("unknown case %q", c.arguments[0])
}
