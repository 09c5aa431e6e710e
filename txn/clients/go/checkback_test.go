// Tests of the consumer that need no broker and no database. The suite in ../conformance runs this module against real ones.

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

func connect(ctx context.Context, broker checkback.Broker) error {
	inbox := checkback.NewInbox(nil, checkback.MySQL, checkback.InboxConfig{Group: "points"})
	_, err := checkback.NewConsumer(ctx, inbox, checkback.ConsumerConfig{Broker: broker, Topic: "PAID"})
	return err
}

func TestInvalidBrokerNamesItsFault(t *testing.T) {
	const address = "127.0.0.1:8081;broker.example:8081"
	for text, broker := range map[string]checkback.Broker{
		"host:port":  {Address: address + ";broker"},
		"RootCAs":    {Address: address, TLS: &tls.Config{InsecureSkipVerify: true}},
		"SecretKey":  {Address: address, AccessKey: "user"},
		"Broker.TLS": {Address: address, AccessKey: "user", SecretKey: "secret"},
	} {
		wantError(t, connect(t.Context(), broker), text)
	}
}

func TestUnsetSettingComesFromTheEnvironment(t *testing.T) {
	for name, text := range map[string]string{
		"CHECKBACK_BROKER": `"invalid" must be host:port`,
		"MQ_ACCESS_KEY":    "need both",
		"MQ_SECRET_KEY":    "need both",
		"MQ_CA_FILE":       "read MQ_CA_FILE",
		"MQ_TLS":           "true or false",
	} {
		t.Run(name, func(t *testing.T) {
			t.Setenv(name, "invalid")
			wantError(t, connect(t.Context(), checkback.Broker{}), text)
		})
	}
}

func TestInvisibleDurationThatCannotWorkIsRejected(t *testing.T) {
	inbox := checkback.NewInbox(nil, checkback.MySQL, checkback.InboxConfig{Group: "points"})
	for _, duration := range []time.Duration{30, 13 * time.Hour} {
		_, err := checkback.NewConsumer(t.Context(), inbox, checkback.ConsumerConfig{Topic: "PAID", InvisibleDuration: duration})
		wantError(t, err, "InvisibleDuration must be")
	}
}

func TestInboxOptionThatCannotApplyIsRejectedAtTheStart(t *testing.T) {
	for text, config := range map[string]checkback.InboxConfig{
		"Isolation must be": {Group: "points", Isolation: sql.LevelLinearizable},
		"Timeout must be":   {Group: "points", Timeout: 30},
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

func TestBrokerDoesNotPrintItsSecret(t *testing.T) {
	config := struct{ Broker checkback.Broker }{checkback.Broker{SecretKey: "hunter2"}}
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
