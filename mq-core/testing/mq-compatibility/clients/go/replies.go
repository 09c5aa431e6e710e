package main

import (
	"fmt"
	"time"

	"github.com/apache/rocketmq-client-go/v2/consumer"
	"github.com/apache/rocketmq-client-go/v2/primitive"
)

// requestReply asks with a new producer, which has sent no heartbeat to the broker when the reply comes.
func requestReply(s *fixture) error {
	if err := sendAll(s, []string{"first"}); err != nil {
		return err
	}
	replier, err := s.producer()
	if err != nil {
		return err
	}
	refused := make(chan error, 1)
	answer := func(_ *primitive.ConsumeConcurrentlyContext, question *primitive.MessageExt) consumer.ConsumeResult {
		if consumer.GetReplyToClient(question) == "" {
			return consumer.ConsumeSuccess
		}
		reply, err := consumer.CreateReplyMessage(question, nil)
		if err == nil {
			// CreateReplyMessage of 2.1.2 leaves the body out.
			reply.Body = []byte("reply to " + string(question.Body))
			_, err = replier.SendSync(background(), reply)
		}
		if err != nil {
			refused <- err
		}
		return consumer.ConsumeSuccess
	}
	if err := s.consumes(s.group("replier"), "*", answer); err != nil {
		return err
	}
	asker, err := s.producer()
	if err != nil {
		return err
	}
	reply, err := asker.Request(background(), 30*time.Second, s.message("tag", "question"))
	select {
	case err := <-refused:
		return fmt.Errorf("the reply was refused: %w", err)
	default:
	}
	if err != nil {
		return err
	}
	if string(reply.Body) != "reply to question" {
		return fmt.Errorf("the reply is %q", reply.Body)
	}
	return nil
}
