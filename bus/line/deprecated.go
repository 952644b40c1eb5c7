package line

import (
	"bufio"
	"context"
	"crypto/tls"
	"net"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
)

// This file keeps the names of earlier releases working. It holds only aliases and wrappers.

// Shut is the former name of [ForceClose].
//
// Deprecated: Use [ForceClose].
func Shut(c net.Conn) {
	ForceClose(c)
}

// Waits is the former name of [HasBufferedFrame].
//
// Deprecated: Use [HasBufferedFrame].
func Waits(in *bufio.Reader) bool {
	return HasBufferedFrame(in)
}

// Answer is the former name of [Ack].
//
// Deprecated: Use [Ack].
type Answer = Ack

// ReadAnswer is the former name of [ReadAck].
//
// Deprecated: Use [ReadAck].
func ReadAnswer(frame []byte) (Answer, error) {
	return ReadAck(frame)
}

// Ask is the former name of [QueryRecorders].
//
// Deprecated: Use [QueryRecorders].
func Ask(ctx context.Context, nc *nats.Conn, nodes []string, q Query) (open []bus.ConnectionInfo, silent []string) {
	return QueryRecorders(ctx, nc, nodes, q)
}

// Tell is the former name of [ServeQueries].
//
// Deprecated: Use [ServeQueries].
func Tell(nc *nats.Conn, node string, list func(Query) []bus.ConnectionInfo) (*nats.Subscription, error) {
	return ServeQueries(nc, node, list)
}

// Binding is the former name of [ChannelBinding].
//
// Deprecated: Use [ChannelBinding].
func Binding(c *tls.ConnectionState) (string, error) {
	return ChannelBinding(c)
}
