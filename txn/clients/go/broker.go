// How RocketMQ's client connects and where it logs. The client has only process-wide switches for both.

package checkback

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"os"
	"strings"
	"sync/atomic"

	rmq "github.com/apache/rocketmq-clients/golang/v5"
	"github.com/apache/rocketmq-clients/golang/v5/credentials"
	protocol "github.com/apache/rocketmq-clients/golang/v5/protocol/v2"
	"go.uber.org/zap"
	"google.golang.org/grpc"
)

// Broker says where to connect, and as which user.
type Broker struct {
	// Address is the host:port at which the broker serves gRPC.
	Address string
	// AccessKey is the user's name. It is empty if the broker has no users.
	AccessKey string
	// SecretKey is the user's secret.
	SecretKey Secret
}

// Secret is a string that fmt, log/slog and encoding/json show as "***".
type Secret string

const maskedSecret = "***"

// Format masks the secret for every verb of package fmt.
func (Secret) Format(state fmt.State, _ rune) { fmt.Fprint(state, maskedSecret) }

// MarshalText masks the secret in JSON and in logs.
func (Secret) MarshalText() ([]byte, error) { return []byte(maskedSecret), nil }

var tlsConfig atomic.Pointer[tls.Config]

// SetTLSConfig sets how all later connections of RocketMQ's client in this process verify a broker. Without it they are
// encrypted but accept any certificate, and credentials are accepted only for a broker on this machine.
func SetTLSConfig(config *tls.Config) {
	tlsConfig.Store(config.Clone())
}

func init() {
	logToStderr()
	// The client accepts connection options but does not pass them on, so they are added where it connects.
	connect := rmq.NewRpcClient
	rmq.NewRpcClient = func(target string, options ...rmq.RpcClientOption) (rmq.RpcClient, error) {
		connection := []rmq.ConnOption{
			// The default logger writes a line for each call to a file in /tmp.
			rmq.WithZapLogger(zap.NewNop()),
			// Without the first option, a rejected certificate is reported as a timeout.
			rmq.WithDialOptions(grpc.WithReturnConnectionError(), grpc.WithChainUnaryInterceptor(setSuspend)),
		}
		if config := tlsConfig.Load(); config != nil {
			if !rmq.EnableSsl {
				return nil, fmt.Errorf("SetTLSConfig was called, but %s turns TLS off", rmq.CLIENT_ENABLE_SSL)
			}
			connection = append(connection, rmq.WithTLSConfig(config))
		}
		return connect(target, append(options, rmq.WithRpcClientConnOption(connection...))...)
	}
}

// suspendPrefix marks the receipt handle of a request for setSuspend.
const suspendPrefix = "checkback-suspend:"

// setSuspend sets the protocol's field Suspend, for which RocketMQ's simple consumer has no parameter.
func setSuspend(
	ctx context.Context, method string, request, reply any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker, options ...grpc.CallOption,
) error {
	if change, ok := request.(*protocol.ChangeInvisibleDurationRequest); ok {
		if handle, suspend := strings.CutPrefix(change.ReceiptHandle, suspendPrefix); suspend {
			change.ReceiptHandle = handle
			change.Suspend = &suspend
		}
	}
	return invoke(ctx, method, request, reply, conn, options...)
}

// logToStderr replaces the client's log file in the home directory. The client's only other choice is the file that
// os.Stdout names while its logger is reset. Swapping that variable is safe only before main runs.
func logToStderr() {
	if os.Getenv(rmq.CLIENT_LOG_ROOT) != "" || os.Getenv(rmq.ENABLE_CONSOLE_APPENDER) != "" {
		return
	}
	for name, value := range map[string]string{rmq.ENABLE_CONSOLE_APPENDER: "true", rmq.CLIENT_LOG_LEVEL: "warn"} {
		if os.Getenv(name) == "" {
			os.Setenv(name, value)
			defer os.Unsetenv(name)
		}
	}
	stdout := os.Stdout
	os.Stdout = os.Stderr
	rmq.ResetLogger()
	os.Stdout = stdout
}

func (b Broker) clientConfig() (*rmq.Config, error) {
	if b.Address == "" {
		return nil, errors.New("the broker's address is empty")
	}
	config := &rmq.Config{Endpoint: b.Address}
	if b.AccessKey == "" && b.SecretKey == "" {
		return config, nil
	}
	if b.AccessKey == "" || b.SecretKey == "" {
		return nil, errors.New("credentials need both AccessKey and SecretKey")
	}
	// A host that intercepts the connection could reuse the signatures.
	if tlsConfig.Load() == nil && !isLoopback(b.Address) {
		return nil, fmt.Errorf("credentials need a verified connection to %s: call SetTLSConfig first", b.Address)
	}
	config.Credentials = &credentials.SessionCredentials{AccessKey: b.AccessKey, AccessSecret: string(b.SecretKey)}
	return config, nil
}

func isLoopback(address string) bool {
	host, _, err := net.SplitHostPort(address)
	return err == nil && (host == "localhost" || net.ParseIP(host).IsLoopback())
}

type client interface {
	Start() error
	GracefulStop() error
}

// start gives the client's Start a context, because Start waits for the broker's settings without a timeout.
func start(ctx context.Context, c client) error {
	result := make(chan error, 1)
	go func() { result <- c.Start() }()
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		go func() {
			if <-result == nil {
				c.GracefulStop()
			}
		}()
		return ctx.Err()
	}
}
