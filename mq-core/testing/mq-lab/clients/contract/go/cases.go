// The cases of the crash table, for both variants.

package main

import (
	"context"
	"errors"
	"fmt"
	"net/url"

	"checkback.example/checkback"
)

func runCase(ctx context.Context, db database, name, key string) error {
	switch name {
	case "consume":
		return db.consume(ctx, key)
	case "close-consumer":
		return closeConsumer()
	case "no-transaction":
		return db.publishWithoutTransaction(ctx, message(*topic, key))
	case "other-database":
		other, err := url.Parse(*databaseURL)
		if err != nil {
			return err
		}
		other.Path = "/" + key
		if db, err = db.withURL(ctx, other.String()); err != nil {
			return err
		}
	}
	tx, err := db.begin(ctx)
	if err != nil {
		return err
	}
	defer tx.rollback(ctx)
	if err := runBody(ctx, tx, name, key); err != nil {
		return err
	}
	if err := tx.commit(ctx); err != nil {
		return err
	}
	if name == "stop-after-commit" {
		stop(key)
	}
	return nil
}

// runBody does what a case does before its commit.
func runBody(ctx context.Context, tx transaction, name, key string) error {
	switch name {
	case "twice":
		return errors.Join(placeOrder(ctx, tx, key+"-1"), placeOrder(ctx, tx, key+"-2"))
	case "stop-after-marker":
		return placeOrder(context.WithValue(ctx, stopBeforeSend{}, true), tx, key)
	case "first-commit":
		return errors.Join(tx.publish(ctx, message(*topic, key)), tx.insertOrder(ctx, key))
	case "first-exception":
		return errors.Join(runBody(ctx, tx, "first-commit", key), errors.New("the business logic failed"))
	case "first-send-fails":
		_ = tx.publish(ctx, message("no such topic!", key))
		return tx.insertOrder(ctx, key)
	case "savepoint":
		return tx.withUndoneSavepoint(ctx, func(nested transaction) error { return placeOrder(ctx, nested, key) })
	case "send-fails":
		if err := tx.insertOrder(ctx, key); err != nil {
			return err
		}
		// The savepoint makes the case harder: returning to it must not save the order.
		_ = tx.withUndoneSavepoint(ctx, func(nested transaction) error { return nested.publish(ctx, message("no such topic!", key)) })
		return nil
	}

	if err := placeOrder(ctx, tx, key); err != nil {
		return err
	}
	switch name {
	case "commit", "other-database", "stop-after-commit":
	case "stop-after-half", "stop-before-commit":
		stop(key)
	case "exception":
		return errors.New("the business logic failed")
	case "rollback-only":
		return tx.rollback(ctx)
	case "flush-fails":
		return tx.insertOrder(ctx, key)
	case "swallowed-error":
		_ = tx.insertOrder(ctx, key)
	default:
		return fmt.Errorf("unknown case %q", name)
	}
	return nil
}

func placeOrder(ctx context.Context, tx transaction, key string) error {
	if err := tx.insertOrder(ctx, key); err != nil {
		return err
	}
	return tx.publish(ctx, message(*topic, key))
}

func message(topic, key string) checkback.Message {
	return checkback.Message{Topic: topic, Keys: []string{key}, Body: []byte(key)}
}
