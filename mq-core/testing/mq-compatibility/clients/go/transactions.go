package main

import (
	"fmt"
	"sync/atomic"
	"time"

	"github.com/apache/rocketmq-client-go/v2"
	"github.com/apache/rocketmq-client-go/v2/primitive"
	"github.com/apache/rocketmq-client-go/v2/producer"
)

// Half messages: verdicts of the local transaction, and answers to the broker's checks.
var transactions = []scenario{
	{"transaction-commit", transaction(true, primitive.CommitMessageState)},
	{"transaction-rollback", transaction(false, primitive.RollbackMessageState)},
	{"transaction-checked-commit", transaction(true, primitive.UnknowState, primitive.CommitMessageState)},
	{"transaction-checked-rollback", transaction(false, primitive.UnknowState, primitive.RollbackMessageState)},
	{"transaction-checked-twice", transaction(true, primitive.UnknowState, primitive.UnknowState, primitive.CommitMessageState)},
}

// script gives these answers in order, and then repeats the last one.
type script struct {
	answers []primitive.LocalTransactionState
	asked   int32
}

func (s *script) ExecuteLocalTransaction(*primitive.Message) primitive.LocalTransactionState {
	return s.answers[0]
}

func (s *script) CheckLocalTransaction(*primitive.MessageExt) primitive.LocalTransactionState {
	asked := int(atomic.AddInt32(&s.asked, 1))
	if asked >= len(s.answers) {
		asked = len(s.answers) - 1
	}
	return s.answers[asked]
}

func transaction(visible bool, answers ...primitive.LocalTransactionState) func(*fixture) error {
	return func(s *fixture) error {
		if err := sendAll(s, []string{"before"}); err != nil {
			return err
		}
		read, err := s.reads("*")
		if err != nil {
			return err
		}
		told := &script{answers: answers}
		from, err := rocketmq.NewTransactionProducer(told,
			producer.WithNsResolver(s.nameServers),
			producer.WithCredentials(credentials),
			producer.WithGroupName(s.group("transaction")),
			producer.WithInstanceName(s.instance("transaction")),
		)
		if err != nil {
			return err
		}
		s.stops = append(s.stops, func() { _ = from.Shutdown() })
		if err := from.Start(); err != nil {
			return err
		}
		result, err := from.SendMessageInTransaction(background(), s.message("tag", "in-transaction"))
		if err != nil {
			return err
		}
		if result.State != answers[0] {
			return fmt.Errorf("local state: expected %v, got %v", answers[0], result.State)
		}
		// The broker checks once per answer, and not again after a final one.
		if err := eventually(true, func() any { return int(atomic.LoadInt32(&told.asked)) >= len(answers)-1 }); err != nil {
			return fmt.Errorf("checks: %w", err)
		}
		// A later message is read after this one, unless this one is invisible.
		if err := sendAll(s, []string{"after"}); err != nil {
			return err
		}
		if visible {
			return read.becomes("before", "in-transaction", "after")
		}
		if err := read.becomes("before", "after"); err != nil {
			return err
		}
		time.Sleep(1500 * time.Millisecond) // another check would have made it visible
		return read.becomes("before", "after")
	}
}
