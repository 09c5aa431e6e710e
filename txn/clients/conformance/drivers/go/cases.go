// The commands, for all variants.

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"checkback.example/checkback"
	"checkback.example/checkback/checkbacktest"
	"github.com/pressly/goose/v3"
	"go.opentelemetry.io/otel/propagation"
)

var errBusiness = errors.New("the business logic failed")

type command struct {
	ctx       context.Context
	db        database
	publisher *checkback.Publisher
	name      string
	key       string
	arguments []string
}

// option returns the value of the argument NAME=VALUE, or "".
func (c command) option(name string) string {
	for _, argument := range c.arguments {
		if value, ok := strings.CutPrefix(argument, name+"="); ok {
			return value
		}
	}
	return ""
}

func (c command) run() error {
	switch c.name {
	case "consume":
		if c.option("inbox") == "false" {
			return c.startAtLeastOnceConsumer()
		}
		return c.db.consume(c)
	case "close-consumer":
		return lastConsumer.Load().close()
	case "migrate":
		return errors.Join(c.migrate(), c.migrate())
	case "book":
		return c.transact(c.db, c.arguments[1] == "rollback", c.book)
	case "no-transaction":
		return c.db.publishWithoutTransaction(c)
	case "hook":
		return c.db.pool.(gormSession).runHookCase(c)
	case "ent":
		return c.orderWithEnt()
	case "go-zero":
		return c.orderWithGoZero()
	}
	if name := c.option("database"); name != "" {
		var err error
		if c.db, err = openNamed(name); err != nil {
			return err
		}
	}
	err := c.db.transact(c.ctx, c.runBody)
	if err == nil && c.name == "stop-after-commit" {
		stop(c.key)
	}
	return err
}

// runBody does what a case does before its commit.
func (c command) runBody(tx transaction) error {
	switch c.name {
	case "twice":
		return errors.Join(c.part("1").order(tx), c.part("2").order(tx))
	case "first-commit":
		return errors.Join(c.publish(tx, message(c.key)), c.insert(tx))
	case "first-exception":
		return errors.Join(c.publish(tx, message(c.key)), c.insert(tx), errBusiness)
	case "savepoint":
		return c.transact(tx, true, c.order)
	case "nested":
		return c.nested(tx)
	case "nested-rollback":
		return errors.Join(tx.transact(c.ctx, c.order), errBusiness)
	case "publish-fails":
		return errors.Join(c.insert(tx), c.publish(tx, checkback.Message{Topic: "no such topic!", Body: []byte(c.key)}))
	case "read-first":
		if _, err := tx.queryInt(c.ctx, "SELECT count(*) FROM orders"); err != nil {
			return err
		}
		stop(c.key)
		return c.orderWithOptions(tx)
	case "publish":
		return c.orderWithOptions(tx)
	}

	if err := c.order(tx); err != nil {
		return err
	}
	switch c.name {
	case "commit", "stop-after-commit":
	case "stop-before-commit":
		stop(c.key)
	case "exception":
		return errBusiness
	case "rollback-only":
		return tx.rollback(c.ctx)
	case "flush-fails":
		return c.insert(tx)
	case "swallowed-error":
		_ = c.insert(tx)
	default:
		return fmt.Errorf("unknown case %q", c.name)
	}
	return nil
}

func (c command) nested(tx transaction) error {
	return errors.Join(c.part("1").order(tx), c.transact(tx, true, c.part("2").order), tx.transact(c.ctx, c.part("3").order))
}

func (c command) orderWithOptions(tx transaction) error {
	delay, err := time.ParseDuration(cmp.Or(c.option("delay"), "0") + "ms")
	if err != nil {
		return err
	}
	event := message(c.key)
	event.Delay = delay
	event.OrderKey = c.option("order")
	c.ctx = propagation.TraceContext{}.Extract(c.ctx, propagation.MapCarrier{"traceparent": c.option("trace")})
	if err := errors.Join(c.insert(tx), c.publish(tx, event)); err != nil {
		return err
	}
	return c.end()
}

// end obeys the option `end`. Its error makes the caller roll back.
func (c command) end() error {
	switch c.option("end") {
	case "stop":
		stop(c.key)
	case "stop-then-rollback":
		stop(c.key)
		return errBusiness
	case "rollback":
		return errBusiness
	}
	return nil
}

// book takes the arguments METHOD END ID:ACCOUNT[:undo]...
func (c command) book(tx transaction) error {
	for _, argument := range c.arguments[2:] {
		entry, undo := strings.CutSuffix(argument, ":undo")
		id, account, _ := strings.Cut(entry, ":")
		event := message(id)
		event.OrderKey = "account-" + account
		update := "UPDATE accounts SET version = version + 1 WHERE id = " + account
		insert := fmt.Sprintf(`INSERT INTO entries (id, account, version, booking_id, method)
			SELECT %s, %s, version, %s, '%s' FROM accounts WHERE id = %s`, id, account, c.key, c.arguments[0], account)
		err := c.transact(tx, undo, func(nested transaction) error {
			for _, statement := range []string{update, insert} {
				if err := nested.exec(c.ctx, statement); err != nil {
					return err
				}
			}
			return c.publish(nested, event)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

func (c command) migrate() error {
	provider, err := goose.NewProvider(goose.Dialect(c.db.dialect), c.db.sqlDB, os.DirFS(c.arguments[0]))
	if err != nil {
		return err
	}
	_, err = provider.Up(c.ctx)
	return err
}

// fatalLogger ends the process where a test would fail.
type fatalLogger struct{ *log.Logger }

func (fatalLogger) Helper() {}

func (c command) record() (string, error) {
	err := errors.Join(c.db.transact(c.ctx, c.nested), c.transact(c.db, true, c.part("4").order))
	var bodies []string
	for _, published := range checkbacktest.Published(fatalLogger{log.Default()}, c.db.sqlDB) {
		bodies = append(bodies, string(published.Body))
	}
	return "published " + strings.Join(bodies, ","), err
}

// mistake is a publish that the library rejects, because it has no transaction.
type mistake struct {
	// attempt returns the error of the publish.
	attempt func(command) error
	advice  string
	follow  func(command) error
}

func (c command) misuse() (string, error) {
	mistakes := []mistake{{c.db.publishWithoutTransaction, "begin one and pass it", command.commitOrder}}
	if db, ok := c.db.pool.(gormSession); ok {
		mistakes = append(mistakes, db.hookWithoutTransaction())
	}
	for index, row := range mistakes {
		if err := row.attempt(c.part("bad")); err == nil || !strings.Contains(err.Error(), row.advice) {
			return "", fmt.Errorf("got %v, want the advice %q", err, row.advice)
		}
		if err := row.follow(c.part(fmt.Sprint(index + 1))); err != nil {
			return "", err
		}
	}
	return fmt.Sprint("followed ", len(mistakes)), nil
}

// transact runs body in a transaction of parent. With undo it makes the framework roll back, which is no error.
func (c command) transact(parent transactor, undo bool, body func(transaction) error) error {
	if !undo {
		return parent.transact(c.ctx, body)
	}
	err := parent.transact(c.ctx, func(tx transaction) error { return cmp.Or(body(tx), errBusiness) })
	if errors.Is(err, errBusiness) {
		return nil
	}
	return err
}

// part returns the command for the key KEY-suffix.
func (c command) part(suffix string) command {
	c.key += "-" + suffix
	return c
}

func (c command) commitOrder() error { return c.db.transact(c.ctx, c.order) }

func (c command) order(tx transaction) error {
	if err := c.insert(tx); err != nil {
		return err
	}
	return c.publish(tx, message(c.key))
}

func (c command) insert(tx transaction) error { return tx.insert(c.ctx, "orders", c.key) }

func (c command) publish(tx transaction, message checkback.Message) error {
	return tx.publish(c.ctx, c.publisher, message)
}

func message(key string) checkback.Message {
	return checkback.Message{Topic: *topic, Keys: []string{key}, Body: []byte(key)}
}
