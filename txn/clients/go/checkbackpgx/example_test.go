package checkbackpgx_test

import (
	"context"
	"log"

	"checkback.example/checkback"
	"checkback.example/checkback/checkbackpgx"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
)

// The service creates these when it starts.
var (
	db        *pgxpool.Pool
	publisher *checkback.Publisher
)

func ExamplePublish() {
	ctx := context.Background()
	err := pgx.BeginFunc(ctx, db, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, "INSERT INTO payments (order_id) VALUES ($1)", "order-42"); err != nil {
			return err
		}
		return checkbackpgx.Publish(ctx, publisher, tx, checkback.Message{Topic: "ORDER_PAID", Body: []byte("order-42")})
	})
	if err != nil {
		log.Print(err)
	}
}
