// gRPC calls to one of the configured brokers, which routes them to the others.

package checkback

import (
	"context"
	"crypto/hmac"
	"crypto/sha1"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/url"
	"os"
	"slices"
	"sync/atomic"
	"time"

	"checkback.example/checkback/internal/wire"
	"github.com/google/uuid"
	"google.golang.org/grpc"
	"google.golang.org/grpc/attributes"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/resolver/manual"
	grpcstatus "google.golang.org/grpc/status"
)

const version = "0.1.0"

const (
	servicePath    = "/apache.rocketmq.v2.MessagingService/"
	requestTimeout = 3 * time.Second
	// longRequestTimeout is for calls that may create a topic or a group.
	longRequestTimeout = 15 * time.Second
	// downloadTimeout lets the largest response arrive on a slow link. Pings detect a dead one.
	downloadTimeout = 5 * time.Minute
	// maxResponseBytes is above gRPC's default of 4 MiB, which a body alone may take.
	maxResponseBytes = 16 << 20
)

type transport struct {
	conn      *grpc.ClientConn
	address   string
	clientID  string
	addresses *addressList
	// authorization is nil without credentials. It is a closure, because fmt cannot mask a secret in an unexported field.
	authorization func(dateTime string) string
	// hasRejectedCertificate is needed because gRPC keeps only the text of a failed handshake.
	hasRejectedCertificate *atomic.Bool
}

// observedTLS records that a server's certificate was rejected.
type observedTLS struct {
	credentials.TransportCredentials
	hasRejected *atomic.Bool
}

func (o observedTLS) ClientHandshake(ctx context.Context, authority string, raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	conn, info, err := o.TransportCredentials.ClientHandshake(ctx, authority, raw)
	if errors.As(err, new(*tls.CertificateVerificationError)) || errors.As(err, new(tls.RecordHeaderError)) {
		o.hasRejected.Store(true)
	}
	return conn, info, err
}

// newTransport does not connect. The first call does.
func newTransport(broker Broker) (*transport, error) {
	if err := broker.applyDefaults(); err != nil {
		return nil, err
	}
	addresses, err := broker.validate()
	if err != nil {
		return nil, err
	}
	list := &addressList{all: addresses, resolver: manual.NewBuilderWithScheme("checkback")}
	list.resolver.InitialState(resolver.State{Addresses: addresses})
	hasRejected := new(atomic.Bool)
	conn, err := grpc.NewClient("checkback:///broker", dialOptions(broker, list.resolver, hasRejected)...)
	if err != nil {
		return nil, err
	}
	// The host's name only helps an operator to recognise the client.
	host, _ := os.Hostname()
	t := &transport{conn: conn, address: broker.Address, addresses: list, clientID: url.PathEscape(host) + "@" + uuid.NewString()}
	t.hasRejectedCertificate = hasRejected
	if broker.AccessKey != "" {
		t.authorization = func(dateTime string) string {
			mac := hmac.New(sha1.New, []byte(broker.SecretKey))
			mac.Write([]byte(dateTime))
			return fmt.Sprintf("MQv2-HMAC-SHA1 Credential=%s, SignedHeaders=x-mq-date-time, Signature=%X", broker.AccessKey, mac.Sum(nil))
		}
	}
	return t, nil
}

// addressList gives gRPC the brokers' addresses, of which it uses the first that accepts a connection.
type addressList struct {
	all       []resolver.Address
	resolver  *manual.Resolver
	rotations atomic.Int64
}

// rotate reconnects, starting at the next address, and lets open calls finish. rotations is the count that the caller read
// before its failed call, so calls that fail together rotate only once.
func (l *addressList) rotate(rotations int64) {
	if len(l.all) == 1 || !l.rotations.CompareAndSwap(rotations, rotations+1) {
		return
	}
	first := (rotations + 1) % int64(len(l.all))
	rotated := slices.Concat(l.all[first:], l.all[:first])
	for index := range rotated {
		// gRPC would keep its connection if the list still had an equal address.
		rotated[index].Attributes = attributes.New("rotation", rotations)
	}
	l.resolver.UpdateState(resolver.State{Addresses: rotated})
}

func dialOptions(broker Broker, addresses resolver.Builder, hasRejected *atomic.Bool) []grpc.DialOption {
	security := insecure.NewCredentials()
	if broker.TLS != nil {
		security = observedTLS{credentials.NewTLS(broker.TLS), hasRejected}
	}
	// By default, the pause between two connection attempts grows to two minutes.
	reconnect := backoff.DefaultConfig
	reconnect.BaseDelay = 100 * time.Millisecond
	reconnect.MaxDelay = time.Second
	return append([]grpc.DialOption{
		grpc.WithResolvers(addresses),
		grpc.WithNoProxy(),
		grpc.WithTransportCredentials(security),
		grpc.WithConnectParams(grpc.ConnectParams{Backoff: reconnect, MinConnectTimeout: requestTimeout}),
		// Without pings, the connection to a host that has vanished would stay in use for minutes.
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: 5 * time.Second}),
		grpc.WithDefaultCallOptions(grpc.WaitForReady(true), grpc.MaxCallRecvMsgSize(maxResponseBytes)),
	}, broker.DialOptions...)
}

// callContext replaces the outgoing metadata of ctx, which is meant for other servers. headers has names and values.
func (t *transport) callContext(ctx context.Context, timeout time.Duration, headers ...string) (context.Context, context.CancelFunc) {
	dateTime := time.Now().UTC().Format("20060102T150405Z")
	all := metadata.Pairs(headers...)
	all.Set("x-mq-client-id", t.clientID)
	all.Set("x-mq-language", "GOLANG")
	all.Set("x-mq-client-version", version)
	all.Set("x-mq-date-time", dateTime)
	if t.authorization != nil {
		all.Set("authorization", t.authorization(dateTime))
	}
	return context.WithTimeout(metadata.NewOutgoingContext(ctx, all), timeout)
}

type statusResponse interface{ GetStatus() *wire.Status }

// call makes one unary call. It fails unless Checkback's broker responds with OK.
func (t *transport) call(
	ctx context.Context, method string, timeout time.Duration, request any, response statusResponse, options ...grpc.CallOption,
) error {
	return t.callWithHeaders(ctx, method, timeout, nil, request, response, options...)
}

func (t *transport) callWithHeaders(
	ctx context.Context, method string, timeout time.Duration, headers []string, request any, response statusResponse,
	options ...grpc.CallOption,
) error {
	callCtx, cancel := t.callContext(ctx, timeout, headers...)
	defer cancel()
	var header metadata.MD
	var reached peer.Peer
	rotations := t.addresses.rotations.Load()
	err := t.conn.Invoke(callCtx, servicePath+method, request, response, append(options, grpc.Header(&header), grpc.Peer(&reached))...)
	// A broker that is cut off from its master still responds to pings, so gRPC alone would never leave it.
	hasFailed := err != nil || response.GetStatus().GetCode() >= wire.Code_INTERNAL_ERROR
	if hasFailed && reached.Addr != nil && ctx.Err() != context.Canceled {
		t.addresses.rotate(rotations)
	}
	if err != nil && reached.Addr == nil && ctx.Err() != context.Canceled {
		err = fmt.Errorf("no broker was reached: start one with `mq up`, or check Broker.Address, CHECKBACK_BROKER and TLS (%w)", err)
	}
	if err != nil {
		// gRPC does not wrap the context's error. Joining it lets callers use errors.Is(err, context.Canceled).
		return fmt.Errorf("%s at %s: %w", method, t.address, errors.Join(err, ctx.Err()))
	}
	if err := requireOK(response.GetStatus()); err != nil {
		return err
	}
	if len(header.Get("x-checkback-broker")) == 0 {
		return fmt.Errorf("%s is not Checkback's broker, or a proxy removes the response header x-checkback-broker", t.address)
	}
	return nil
}

// receive returns no message and no error if the poll ends empty.
func (t *transport) receive(ctx context.Context, request *wire.ReceiveMessageRequest, headers ...string) (_ []*wire.Message, err error) {
	ctx, cancel := t.callContext(ctx, downloadTimeout, headers...)
	defer cancel()
	timeout := request.LongPollingTimeout.AsDuration() + requestTimeout
	silence := time.AfterFunc(timeout, cancel)
	defer func() {
		if silence.Stop(); grpcstatus.Code(err) == codes.Canceled {
			err = fmt.Errorf("no broker at %s has responded within %s: %w", t.address, timeout, err)
		}
	}()
	stream, err := t.conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true}, servicePath+"ReceiveMessage")
	if err != nil {
		return nil, err
	}
	if err := errors.Join(stream.SendMsg(request), stream.CloseSend()); err != nil {
		return nil, err
	}
	var messages []*wire.Message
	var status *wire.Status
	for {
		var response wire.ReceiveMessageResponse
		switch err := stream.RecvMsg(&response); {
		case err == io.EOF && status.GetCode() == wire.Code_MESSAGE_NOT_FOUND:
			return nil, nil
		case err == io.EOF:
			return messages, requireOK(status)
		case err != nil:
			// The broker takes the messages of a broken stream back.
			return nil, err
		case response.GetStatus() != nil:
			// The status precedes the messages.
			silence.Stop()
			status = response.GetStatus()
		case response.GetMessage() != nil:
			messages = append(messages, response.GetMessage())
		}
	}
}

// queryRoute also creates the topic, if the broker allows that.
func (t *transport) queryRoute(ctx context.Context, topic string, options ...grpc.CallOption) error {
	request := &wire.QueryRouteRequest{Topic: &wire.Resource{Name: topic}}
	return t.call(ctx, "QueryRoute", longRequestTimeout, request, &wire.QueryRouteResponse{}, options...)
}

type statusError struct{ status *wire.Status }

func (e statusError) Error() string {
	return fmt.Sprintf("the broker responded with %s: %s", e.status.GetCode(), e.status.GetMessage())
}

func requireOK(status *wire.Status) error {
	if status.GetCode() != wire.Code_OK {
		return statusError{status}
	}
	return nil
}

// isRejection is true if the broker will reject the same call again, until somebody changes a user, a topic or a group.
func isRejection(err error) bool {
	var response statusError
	return errors.As(err, &response) && !isBrokerOutage(err) && response.status.GetCode() != wire.Code_TOO_MANY_REQUESTS
}

// isBrokerOutage is true for a transient failure, and false for a rejection.
func isBrokerOutage(err error) bool {
	var response statusError
	if errors.As(err, &response) {
		return response.status.GetCode() >= wire.Code_INTERNAL_ERROR
	}
	code := grpcstatus.Code(err)
	return code == codes.Unavailable || code == codes.DeadlineExceeded
}
