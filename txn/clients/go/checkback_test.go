// Tests that need no broker and no database. The crash table of txn-checker runs this module against real ones.

package checkback_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"database/sql"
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
	"time"

	"checkback.example/checkback"
	"checkback.example/checkback/checkbackgorm"
	"checkback.example/checkback/checkbackpgx"
	"checkback.example/checkback/internal/wire"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/reflect/protoregistry"
)

func wantError(t *testing.T, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Errorf("got %v, want an error with %q", err, text)
	}
}

func publisherConfig(address string) checkback.PublisherConfig {
	return checkback.PublisherConfig{Broker: checkback.Broker{Address: address}, Dialect: checkback.MySQL, Group: "orders"}
}

func connect(ctx context.Context, broker checkback.Broker) error {
	inbox := checkback.NewInbox(nil, checkback.MySQL, checkback.InboxConfig{Group: "points"})
	_, err := checkback.NewConsumer(ctx, inbox, checkback.ConsumerConfig{Broker: broker, Topic: "PAID"})
	return err
}

func TestPublishFailsWithoutTransaction(t *testing.T) {
	var publisher checkback.Publisher
	message := checkback.Message{Topic: "PAID"}
	for _, err := range []error{
		publisher.Publish(t.Context(), nil, message),
		checkbackpgx.Publish(t.Context(), &publisher, nil, message),
		checkbackgorm.Publish(&publisher, nil, message),
	} {
		if !errors.Is(err, checkback.ErrNoTransaction) {
			t.Errorf("got %v", err)
		}
	}
}

func TestInvalidPublisherConfigNamesItsFault(t *testing.T) {
	for text, change := range map[string]func(*checkback.PublisherConfig){
		"dialect":    func(c *checkback.PublisherConfig) { c.Dialect = "" },
		"Group":      func(c *checkback.PublisherConfig) { c.Group = "" },
		"host:port":  func(c *checkback.PublisherConfig) { c.Broker.Address += ";broker" },
		"RootCAs":    func(c *checkback.PublisherConfig) { c.Broker.TLS = &tls.Config{InsecureSkipVerify: true} },
		"SecretKey":  func(c *checkback.PublisherConfig) { c.Broker.AccessKey = "user" },
		"Broker.TLS": func(c *checkback.PublisherConfig) { c.Broker.AccessKey, c.Broker.SecretKey = "user", "secret" },
	} {
		config := publisherConfig("127.0.0.1:8081;broker.example:8081")
		change(&config)
		_, err := checkback.NewPublisher(config)
		wantError(t, err, text)
	}
}

func TestUnsetSettingComesFromTheEnvironment(t *testing.T) {
	for name, text := range map[string]string{
		"CHECKBACK_BROKER": `"invalid" must be host:port`,
		"MQ_ACCESS_KEY":    "need both",
		"MQ_SECRET_KEY":    "need both",
		"MQ_CA_FILE":       "read MQ_CA_FILE",
	} {
		t.Run(name, func(t *testing.T) {
			t.Setenv(name, "invalid")
			_, err := checkback.NewPublisher(publisherConfig(""))
			wantError(t, err, text)
		})
	}
}

func TestInvisibleDurationThatCannotWorkIsRejected(t *testing.T) {
	inbox := checkback.NewInbox(nil, checkback.MySQL, checkback.InboxConfig{Group: "points"})
	for _, duration := range []time.Duration{30, 12 * time.Hour} {
		_, err := checkback.NewConsumer(t.Context(), inbox, checkback.ConsumerConfig{Topic: "PAID", InvisibleDuration: duration})
		wantError(t, err, "InvisibleDuration must be")
	}
}

func TestInboxOptionThatCannotApplyIsRejectedAtTheStart(t *testing.T) {
	for text, config := range map[string]checkback.InboxConfig{
		"Isolation must be":         {Group: "points", Isolation: sql.LevelLinearizable},
		"Timeout must be":           {Group: "points", Timeout: 30},
		"InvisibleDuration must be": {Group: "points", Timeout: time.Hour},
	} {
		inbox := checkback.NewInbox(nil, checkback.MySQL, config)
		_, err := checkback.NewConsumer(t.Context(), inbox, checkback.ConsumerConfig{Topic: "PAID"})
		wantError(t, err, text)
	}
}

func TestNewConsumerEndsWithItsContext(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := connect(ctx, checkback.Broker{Address: "127.0.0.1:0"}); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v", err)
	}
}

func TestOtherBrokerBehindADeadAddressIsRejected(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := grpc.NewServer(grpc.UnknownServiceHandler(func(_ any, stream grpc.ServerStream) error {
		return stream.SendMsg(&wire.QueryRouteResponse{Status: &wire.Status{Code: wire.Code_OK}})
	}))
	go server.Serve(listener)
	defer server.Stop()
	broker := checkback.Broker{Address: "127.0.0.1:0;" + listener.Addr().String()}
	wantError(t, connect(t.Context(), broker), "is not Checkback's broker")
}

// A program with both libraries would panic at its start.
func TestImportRegistersNoNameOfTheOfficialClient(t *testing.T) {
	for file := range protoregistry.GlobalFiles.RangeFiles {
		if strings.HasPrefix(file.Path(), "apache") || strings.HasPrefix(string(file.Package()), "apache") {
			t.Errorf("%s is registered in %s", file.Path(), file.Package())
		}
	}
}

func TestUntrustedServerGetsNoRequest(t *testing.T) {
	var requests atomic.Int32
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { requests.Add(1) }))
	server.EnableHTTP2 = true
	server.StartTLS()
	defer server.Close()

	err := connect(t.Context(), checkback.Broker{Address: server.Listener.Addr().String(), TLS: &tls.Config{RootCAs: x509.NewCertPool()}})
	wantError(t, err, "unknown authority")
	if requests.Load() != 0 {
		t.Error("the server got a request")
	}
}

func TestInboxRejectsInvalidIDOrKey(t *testing.T) {
	for text, row := range map[string]struct{ id, key string }{
		"the key is empty":  {"01", ""},
		"the id is empty":   {"", "k"},
		"the limit is 1024": {strings.Repeat("0", 1016), "k"},
	} {
		config := checkback.InboxConfig{Group: "points", Key: func(checkback.Delivery) string { return row.key }}
		delivery := checkback.Delivery{Message: checkback.Message{Topic: "PAID"}, ID: row.id}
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
		"the topic is empty":       {Body: []byte("7")},
		"must not be negative":     {Topic: "PAID", Body: []byte("7"), Delay: -1},
		"a delay and an order key": {Topic: "PAID", Body: []byte("7"), Delay: 1, OrderKey: "7"},
		"has 129 bytes":            {Topic: "PAID", Body: []byte("7"), OrderKey: strings.Repeat("k", 129)},
		"reserved prefix":          {Topic: "PAID", Body: []byte("7"), Properties: map[string]string{"CHECKBACK_HOME": "a:0"}},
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
	fmt.Fprintf(&output, "%v %+v %#v %s\n", config, &config, config, config.Broker.SecretKey)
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
