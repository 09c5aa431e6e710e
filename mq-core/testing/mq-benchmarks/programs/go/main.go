// The Go service of `make bench ARGS=orders`. src/orders/contender.rs describes its flags and commands.
package main

import (
	"bufio"
	"context"
	"crypto/rand"
	"encoding/base64"
	"flag"
	"fmt"
	"log"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
)

// spareConnections are for a library's own statements.
const spareConnections = 4

var (
	way       = flag.String("way", "plain", "peer, plain or batches")
	database  = flag.String("database", "", "the URL of PostgreSQL")
	broker    = flag.String("broker", "", "the broker's gRPC address")
	writers   = flag.Int("writers", 1, "the most payments that run at once")
	workers   = flag.Int("workers", 1, "the most handlers that run at once")
	bodyBytes = flag.Int("body-bytes", 0, "bytes of random text in each body")
	keys      = flag.Int64("keys", 0, "the number of order keys")
)

// orderPaid is the body of a message or a job.
type orderPaid struct {
	Order int64  `json:"order"`
	Text  string `json:"text"`
}

// queue takes an order from its payment to its receipt.
type queue interface {
	publish(ctx context.Context, tx pgx.Tx, event orderPaid) error
	// start starts the handlers, and returns the function that stops them.
	start(ctx context.Context) (stop func() error, err error)
}

func main() {
	flag.Parse()
	if err := serve(context.Background()); err != nil {
		log.Fatal(err)
	}
}

func serve(ctx context.Context) error {
	pool, err := openPool(ctx, *writers+*workers+spareConnections)
	if err != nil {
		return err
	}
	open := openCheckback
	if *way == "peer" {
		open = openRiver
	}
	orders, err := open(ctx, pool)
	if err != nil {
		return err
	}
	fmt.Println("ready")
	var stop func() error
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		switch command := input.Text(); command {
		case "start":
			stop, err = orders.start(ctx)
		case "stop":
			err = stop()
		default:
			var count, rate int64
			if _, err = fmt.Sscanf(command, "pay %d %d", &count, &rate); err == nil {
				payAll(ctx, pool, orders, count, rate)
			}
		}
		if err != nil {
			return fmt.Errorf("%s: %w", input.Text(), err)
		}
		fmt.Println("done")
	}
	return nil
}

func openPool(ctx context.Context, size int) (*pgxpool.Pool, error) {
	config, err := pgxpool.ParseConfig(*database)
	if err != nil {
		return nil, err
	}
	config.MaxConns = int32(size)
	return pgxpool.NewWithConfig(ctx, config)
}

func payAll(ctx context.Context, pool *pgxpool.Pool, orders queue, count, rate int64) {
	random := make([]byte, *bodyBytes)
	rand.Read(random)
	text := base64.StdEncoding.EncodeToString(random)[:*bodyBytes]
	began := time.Now()
	var taken atomic.Int64
	var running sync.WaitGroup
	for range *writers {
		running.Go(func() {
			for order := taken.Add(1) - 1; order < count; order = taken.Add(1) - 1 {
				if rate > 0 {
					time.Sleep(time.Until(began.Add(time.Duration(order) * time.Second / time.Duration(rate))))
				}
				if err := pay(ctx, pool, orders, orderPaid{Order: order, Text: text}); err != nil {
					log.Fatalf("payment %d: %v", order, err)
				}
			}
		})
	}
	running.Wait()
}

func pay(ctx context.Context, pool *pgxpool.Pool, orders queue, event orderPaid) error {
	return pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, "INSERT INTO payments (id, cents) VALUES ($1, 100)", event.Order); err != nil {
			return err
		}
		return orders.publish(ctx, tx, event)
	})
}

func insertReceipt(ctx context.Context, tx pgx.Tx, order int64) error {
	_, err := tx.Exec(ctx, "INSERT INTO receipts (id) VALUES ($1)", order)
	return err
}
