// Calls a user's code, which may panic, exceed its timeout or never return.

package checkback

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"sync/atomic"
	"time"
)

// maxAbandonedCalls limits the goroutines that continue after their timeout. Beyond it, callers wait for theirs.
const maxAbandonedCalls = 64

var errHandlerTimeout = errors.New("the handler has exceeded its timeout")

// callHandler fails if handler returns after its timeout, even without an error.
func callHandler(ctx context.Context, timeout time.Duration, handler func(context.Context) error) (err error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	defer func() {
		if errors.Is(ctx.Err(), context.DeadlineExceeded) {
			err = errors.Join(fmt.Errorf("%w of %s: %w", errHandlerTimeout, timeout, ctx.Err()), err)
		}
	}()
	defer recoverAs(&err)
	return handler(ctx)
}

// callOrAbandon runs call in a goroutine, and stops waiting for it when ctx ends. abandoned counts those that still run.
func callOrAbandon(ctx context.Context, abandoned *atomic.Int32, call func() error) error {
	result := make(chan error, 1)
	go func() {
		err := errors.New("the handler has ended its goroutine")
		defer func() { result <- err }()
		defer recoverAs(&err)
		err = call()
	}()
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
	}
	ended := make(chan struct{})
	go func() {
		<-result
		abandoned.Add(-1)
		close(ended)
	}()
	if abandoned.Add(1) > maxAbandonedCalls {
		<-ended
	}
	return context.Cause(ctx)
}

// recoverAs turns a panic into an error, because one bad message must not end the service.
func recoverAs(err *error) {
	if cause := recover(); cause != nil {
		*err = fmt.Errorf("panic: %v\n%s", cause, debug.Stack())
	}
}

func validateTimeout(timeout time.Duration) error {
	if timeout < time.Millisecond || timeout > 24*time.Hour {
		return fmt.Errorf("Timeout must be from 1ms to 24h, not %s", timeout)
	}
	return nil
}
