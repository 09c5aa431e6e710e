package checkback

import (
	"net"
	"testing"

	"checkback.example/checkback/internal/wire"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
)

func TestOnlyAFailureOfTheBrokerReplacesTheConnection(t *testing.T) {
	for _, row := range []struct {
		code       wire.Code
		err        error
		isReplaced bool
	}{
		{wire.Code_OK, nil, false},
		{wire.Code_ILLEGAL_TOPIC, nil, false},
		{wire.Code_INTERNAL_SERVER_ERROR, nil, true},
		{wire.Code_OK, status.Error(codes.DeadlineExceeded, "no master"), true},
	} {
		dialled := make(chan string, 2)
		server := grpc.NewServer(grpc.UnknownServiceHandler(func(_ any, stream grpc.ServerStream) error {
			client, _ := peer.FromContext(stream.Context())
			dialled <- client.LocalAddr.String()
			if row.err != nil {
				return row.err
			}
			return stream.SendMsg(&wire.QueryRouteResponse{Status: &wire.Status{Code: row.code}})
		}))
		defer server.Stop()
		client, err := newTransport(Broker{Address: listen(t, server) + ";" + listen(t, server)})
		if err != nil {
			t.Fatal(err)
		}
		defer client.conn.Close()
		for range 2 {
			_ = client.queryRoute(t.Context(), "PAID")
		}
		if first, second := <-dialled, <-dialled; (first != second) != row.isReplaced {
			t.Errorf("%v: the calls went to %s and %s", row, first, second)
		}
	}
}

func listen(t *testing.T, server *grpc.Server) string {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	go server.Serve(listener)
	return listener.Addr().String()
}
