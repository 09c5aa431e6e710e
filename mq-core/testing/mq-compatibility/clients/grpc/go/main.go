// Scenarios of the official gRPC client for Go: scenarios HOST:PORT [SCENARIO...].
// ../README.md has their claims, and the lines that this program exchanges with its driver.
package main

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// A scenario fails by a panic.
var scenarios = map[string]func(*fixture){
	"send-normal":          sendNormal,
	"send-wrong-type":      sendWrongType,
	"send-fifo":            sendFifo,
	"send-delay":           sendDelay,
	"send-recall":          sendRecall,
	"send-priority":        sendPriority,
	"send-large":           sendLarge,
	"consume-push":         consumePush,
	"consume-filter":       consumeFilter,
	"consume-simple":       consumeSimple,
	"consume-compressed":   consumeCompressed,
	"consume-retry":        consumeRetry,
	"consume-retry-fifo":   consumeRetryFifo,
	"transaction-verdicts": transactionVerdicts,
	"transaction-check":    transactionCheck,
	"transaction-restart":  transactionRestart,
	"lite-subscribe":       liteSubscribe,
	"lite-exclusive":       liteExclusive,
	"restart-under-load":   restartUnderLoad,
}

func main() {
	if len(os.Args) < 2 {
		fmt.Fprintln(os.Stderr, "usage: scenarios HOST:PORT [SCENARIO...]")
		os.Exit(2)
	}
	go readResponses()
	chosen := os.Args[2:]
	var finished sync.WaitGroup
	var hasFailed atomic.Bool
	for name, scenario := range scenarios {
		if len(chosen) > 0 && !slices.Contains(chosen, name) {
			continue
		}
		finished.Add(1)
		go func() {
			defer finished.Done()
			if !attempt(&fixture{name: name, address: os.Args[1]}, scenario) {
				hasFailed.Store(true)
			}
		}()
	}
	finished.Wait()
	if hasFailed.Load() {
		os.Exit(1)
	}
}

func attempt(on *fixture, scenario func(*fixture)) (passed bool) {
	defer func() {
		if failure := recover(); failure != nil {
			fmt.Printf("FAIL %s: %s\n", on.name, strings.ReplaceAll(fmt.Sprint(failure), "\n", " "))
		}
	}()
	started := time.Now()
	scenario(on)
	fmt.Printf("PASS %s (%d ms)\n", on.name, time.Since(started).Milliseconds())
	return true
}
