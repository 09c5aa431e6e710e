// What can become of a message, and the errors with which a handler chooses that.

package checkback

import (
	"errors"
	"fmt"
	"time"
)

// outcome has the values of the attribute checkback.outcome.
type outcome string

const (
	outcomeHandled   outcome = "handled"
	outcomeDuplicate outcome = "duplicate"
	outcomeFailed    outcome = "failed"
	outcomeLater     outcome = "later"
	outcomePermanent outcome = "permanent"
	// outcomePostponed returns the message without using an attempt.
	outcomePostponed outcome = "postponed"
)

var outcomes = []outcome{outcomeHandled, outcomeDuplicate, outcomeFailed, outcomeLater, outcomePermanent, outcomePostponed}

// RetryAfter returns an error for a handler to return, also wrapped. The consumer rolls back, and the broker delivers the
// message again after delay, without using an attempt. The message's order key waits. delay is clamped to 0 to 12 hours.
func RetryAfter(delay time.Duration) error {
	return retryAfterError{min(max(delay, 0), maxInvisibleDuration)}
}

type retryAfterError struct{ delay time.Duration }

func (e retryAfterError) Error() string {
	return fmt.Sprint("the handler asks for a retry after ", e.delay)
}

// Permanent marks err as one that no retry can fix. If a handler returns it, also wrapped, the consumer rolls back, and the
// message becomes a dead letter at once. Its order key waits until an operator resends or dismisses it. Permanent(nil) is nil.
func Permanent(err error) error {
	if err == nil {
		return nil
	}
	return permanentError{err}
}

type permanentError struct{ error }

func (e permanentError) Unwrap() error { return e.error }

// outcomeOf returns what follows the error of a message that has run alone. Only outcomeLater has a delay.
func outcomeOf(err error) (outcome, time.Duration) {
	var later retryAfterError
	switch {
	case errors.Is(err, errHandlerTimeout):
		// Whatever the handler returned, the timeout may have caused it.
		return outcomeFailed, 0
	case errors.As(err, new(permanentError)):
		return outcomePermanent, 0
	case errors.As(err, &later):
		return outcomeLater, later.delay
	}
	return outcomeFailed, 0
}
