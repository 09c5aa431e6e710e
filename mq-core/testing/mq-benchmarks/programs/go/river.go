// The way "peer": River, with the settings of its own benchmark, cmd/river/riverbench.

package main

import (
	"context"
	"log/slog"
	"os"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/riverqueue/river"
	"github.com/riverqueue/river/riverdriver/riverpgxv5"
	"github.com/riverqueue/river/rivermigrate"
)

func (orderPaid) Kind() string { return "order_paid" }

// receiptWorker completes its job in the receipt's transaction, so the receipt is written exactly once.
type receiptWorker struct {
	river.WorkerDefaults[orderPaid]
	// pool has a connection for each handler that may run. River fetches many more jobs, and those wait here.
	pool *pgxpool.Pool
}

func (w *receiptWorker) Work(ctx context.Context, job *river.Job[orderPaid]) error {
	return pgx.BeginFunc(ctx, w.pool, func(tx pgx.Tx) error {
		if err := insertReceipt(ctx, tx, job.Args.Order); err != nil {
			return err
		}
		_, err := river.JobCompleteTx[*riverpgxv5.Driver](ctx, tx, job)
		return err
	})
}

type riverQueue struct {
	client *river.Client[pgx.Tx]
}

func openRiver(ctx context.Context, pool *pgxpool.Pool) (queue, error) {
	logger := slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn}))
	migrator, err := rivermigrate.New(riverpgxv5.New(pool), &rivermigrate.Config{Logger: logger})
	if err != nil {
		return nil, err
	}
	if _, err := migrator.Migrate(ctx, rivermigrate.DirectionUp, nil); err != nil {
		return nil, err
	}
	handlerPool, err := openPool(ctx, *workers)
	if err != nil {
		return nil, err
	}
	handlers := river.NewWorkers()
	river.AddWorker[orderPaid](handlers, &receiptWorker{pool: handlerPool})
	client, err := river.NewClient(riverpgxv5.New(pool), &river.Config{
		FetchCooldown:     2 * time.Millisecond,
		FetchPollInterval: 20 * time.Millisecond,
		Logger:            logger,
		Queues:            map[string]river.QueueConfig{river.QueueDefault: {MaxWorkers: 2_000}},
		Workers:           handlers,
	})
	return riverQueue{client: client}, err
}

func (q riverQueue) publish(ctx context.Context, tx pgx.Tx, event orderPaid) error {
	_, err := q.client.InsertTx(ctx, tx, event, nil)
	return err
}

func (q riverQueue) start(ctx context.Context) (func() error, error) {
	return func() error { return q.client.Stop(ctx) }, q.client.Start(ctx)
}
