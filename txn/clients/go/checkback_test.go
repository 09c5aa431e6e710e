// Tests that need no broker and no database. The crash table of txn-checker runs this module against real ones.

package checkback_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"checkback.example/checkback"
	"checkback.example/checkback/checkbackpgx"
)

func wantError(t *testing.T, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Errorf("got %v, want an error with %q", err, text)
	}
}

func publisherConfig(address string) checkback.PublisherConfig {
	return checkback.PublisherConfig{
		Broker: checkback.Broker{Address: address}, Dialect: checkback.MySQL, Group: "orders", Topics: []string{"PAID"},
	}
}

func TestPublishFailsWithoutTransaction(t *testing.T) {
	var publisher checkback.Publisher
	message := checkback.Message{Topic: "PAID"}
	for _, err := range []error{publisher.Publish(t.Context(), nil, message), checkbackpgx.Publish(t.Context(), &publisher, nil, message)} {
		if !errors.Is(err, checkback.ErrNoTransaction) {
			t.Errorf("got %v", err)
		}
	}
}

func TestInvalidPublisherConfigNamesItsFault(t *testing.T) {
	for text, change := range map[string]func(*checkback.PublisherConfig){
		"dialect":      func(c *checkback.PublisherConfig) { c.Dialect = "" },
		"Group":        func(c *checkback.PublisherConfig) { c.Group = "" },
		"Topics":       func(c *checkback.PublisherConfig) { c.Topics = nil },
		"address":      func(c *checkback.PublisherConfig) { c.Broker.Address = "" },
		"SecretKey":    func(c *checkback.PublisherConfig) { c.Broker.AccessKey = "user" },
		"SetTLSConfig": func(c *checkback.PublisherConfig) { c.Broker.AccessKey, c.Broker.SecretKey = "user", "secret" },
	} {
		config := publisherConfig("broker.example:8081")
		change(&config)
		_, err := checkback.NewPublisher(t.Context(), config)
		wantError(t, err, text)
	}
}

func TestNewPublisherEndsWithItsContext(t *testing.T) {
	silent, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close()
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := checkback.NewPublisher(ctx, publisherConfig(silent.Addr().String())); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v", err)
	}
}

func TestUntrustedServerGetsNoRequest(t *testing.T) {
	var requests atomic.Int32
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { requests.Add(1) }))
	server.EnableHTTP2 = true
	server.StartTLS()
	defer server.Close()
	checkback.SetTLSConfig(&tls.Config{RootCAs: x509.NewCertPool()})
	defer checkback.SetTLSConfig(nil)

	_, err := checkback.NewPublisher(t.Context(), publisherConfig(server.Listener.Addr().String()))
	wantError(t, err, "unknown authority")
	if requests.Load() != 0 {
		t.Error("the server got a request")
	}
}

func TestInboxRejectsKeyThatDoesNotFit(t *testing.T) {
	for key, text := range map[string]string{"": "the key has 0 bytes", strings.Repeat("k", 1025): "the key has 1025 bytes"} {
		config := checkback.InboxConfig{Group: "points", Key: func(checkback.Delivery) string { return key }}
		delivery := checkback.Delivery{Message: checkback.Message{Topic: "PAID"}, ID: "01"}
		_, err := checkback.NewInbox(nil, checkback.MySQL, config).Handle(t.Context(), delivery, nil)
		wantError(t, err, text)
	}
}

func TestFingerprintMatchesTheExampleOfTheContract(t *testing.T) {
	properties := map[string]string{"x-acme-span": "1"}
	message := checkback.Message{Body: []byte("123456789"), Keys: []string{"b", "a"}, Properties: properties}
	if got := (checkback.Delivery{Message: message}).Fingerprint(); got != 0x83c9fa2a {
		t.Errorf("got %08x", got)
	}
}

func TestInboxReturnsPanicAsError(t *testing.T) {
	config := checkback.InboxConfig{Group: "points", Key: func(checkback.Delivery) string { panic("bad message") }}
	_, err := checkback.NewInbox(nil, checkback.MySQL, config).Handle(t.Context(), checkback.Delivery{}, nil)
	wantError(t, err, "panic: bad message")
}

// abortOnlyTx is a transaction in which any statement panics.
type abortOnlyTx struct {
	checkback.TxAdapter
	isAborted bool
}

func (tx *abortOnlyTx) Abort(context.Context) { tx.isAborted = true }

func TestInvalidMessageAbortsTheTransaction(t *testing.T) {
	for text, message := range map[string]checkback.Message{
		"the body is empty":        {Topic: "PAID"},
		"must not contain a space": {Topic: "PAID", Body: []byte("7"), Keys: []string{"order 7"}},
	} {
		var tx abortOnlyTx
		wantError(t, new(checkback.Publisher).PublishWith(t.Context(), &tx, message), text)
		if !tx.isAborted {
			t.Errorf("%s: the transaction can still commit", text)
		}
	}
}

func TestPanicAbortsTheTransaction(t *testing.T) {
	var tx abortOnlyTx
	defer func() {
		if recover() == nil || !tx.isAborted {
			t.Error("want a panic and an aborted transaction")
		}
	}()
	_ = new(checkback.Publisher).PublishWith(t.Context(), &tx, checkback.Message{Topic: "PAID", Body: []byte("7")})
}

func TestBrokerDoesNotPrintItsSecret(t *testing.T) {
	config := publisherConfig("127.0.0.1:8081")
	config.Broker.SecretKey = "hunter2"
	var output strings.Builder
	fmt.Fprintf(&output, "%v %+v %#v %s\n", config, &config, config, config.Broker)
	for _, handler := range []slog.Handler{slog.NewTextHandler(&output, nil), slog.NewJSONHandler(&output, nil)} {
		slog.New(handler).Info("start", "config", config, "secret", config.Broker.SecretKey)
	}
	if err := json.NewEncoder(&output).Encode(config); err != nil {
		t.Fatal(err)
	}
	if strings.Contains(output.String(), "hunter2") {
		t.Error(output.String())
	}
}
