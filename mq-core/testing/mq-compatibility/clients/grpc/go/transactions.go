// Scenarios of transactions.

package main

import (
	"sync/atomic"

	rmq "github.com/apache/rocketmq-clients/golang/v5"
)

func (on *fixture) transactionProducer(checker func(*rmq.MessageView) rmq.TransactionResolution) rmq.Producer {
	return on.producer(rmq.WithTransactionChecker(&rmq.TransactionChecker{Check: checker}))
}

func unknown(*rmq.MessageView) rmq.TransactionResolution {
	return rmq.UNKNOWN
}

func (on *fixture) sendHalf(producer rmq.Producer, body string) rmq.Transaction {
	transaction := producer.BeginTransaction()
	_, err := producer.SendWithTransaction(ctx, on.message(body), transaction)
	check(err)
	return transaction
}

func (on *fixture) expectOnly(body string) {
	on.ask("settled", on.name)
	expectEqual(on.ask("read", on.name, "1"), body)
}

func transactionVerdicts(on *fixture) {
	producer := on.transactionProducer(unknown)
	check(on.sendHalf(producer, "committed").Commit())
	check(on.sendHalf(producer, "rolled-back").RollBack())
	on.expectOnly("committed")
}

func transactionCheck(on *fixture) {
	var checks atomic.Int32
	producer := on.transactionProducer(func(message *rmq.MessageView) rmq.TransactionResolution {
		if checks.Add(1) == 1 || string(message.GetBody()) != "checked" {
			return rmq.UNKNOWN
		}
		return rmq.COMMIT
	})
	on.sendHalf(producer, "checked")
	on.expectOnly("checked")
	expect(checks.Load() >= 2, "the checker was asked %d times", checks.Load())
}

func transactionRestart(on *fixture) {
	on.address = on.ask("broker")
	transaction := on.sendHalf(on.transactionProducer(unknown), "survivor")
	on.ask("restart", "kill")
	// Calls fail until the client has connected again.
	eventually(transaction.Commit)
	on.expectOnly("survivor")
}
