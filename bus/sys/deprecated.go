package sys

import (
	"context"
	"crypto/tls"
	"net"
	"time"

	"github.com/nats-io/nats.go"
)

// This file keeps the names of earlier releases working. It holds only aliases and wrappers.

// Link is the former name of [ConnectOptions].
//
// Deprecated: Use [ConnectOptions].
type Link = ConnectOptions

// Trust is the former name of [TLSConfig].
//
// Deprecated: Use [TLSConfig].
func Trust(caFile string) (*tls.Config, error) {
	return TLSConfig(caFile)
}

// Waits is the former name of [Connection.IsSuspended].
//
// Deprecated: Use [Connection.IsSuspended].
func (c *Connection) Waits() bool {
	return c.IsSuspended()
}

// Behind is the former name of [FaultBehind].
//
// Deprecated: Use [FaultBehind].
const Behind = FaultBehind

// Copying is the former name of [FaultCopying].
//
// Deprecated: Use [FaultCopying].
const Copying = FaultCopying

// Unwritten is the former name of [FaultWriteFailed].
//
// Deprecated: Use [FaultWriteFailed].
const Unwritten = FaultWriteFailed

// Missing is the former name of [FaultMissingStream].
//
// Deprecated: Use [FaultMissingStream].
const Missing = FaultMissingStream

// BeforeTLS is the former name of [NewTLSConn].
//
// Deprecated: Use [NewTLSConn].
func BeforeTLS(conn net.Conn) *TLSConn {
	return NewTLSConn(conn)
}

// Greeted is the former name of [TLSConn.ReceivedInfo].
//
// Deprecated: Use [TLSConn.ReceivedInfo].
func (c *TLSConn) Greeted() bool {
	return c.ReceivedInfo()
}

// Object is the former name of [ForEachMember].
//
// Deprecated: Use [ForEachMember].
func Object(data []byte, f func(key, value []byte)) bool {
	return ForEachMember(data, f)
}

// Text is the former name of [DecodeString].
//
// Deprecated: Use [DecodeString].
func Text(raw []byte) []byte {
	return DecodeString(raw)
}

// Proven is the former name of [Outcome.IsConfirmed].
//
// Deprecated: Use [Outcome.IsConfirmed].
func (o Outcome) Proven() bool {
	return o.IsConfirmed()
}

// HintRequest is the former name of [LameDuckRequest].
//
// Deprecated: Use [LameDuckRequest].
func HintRequest(server string, cid uint64) (subject string, body []byte) {
	return LameDuckRequest(server, cid)
}

// WaitAccount is the former name of [SuspendedAccount].
//
// Deprecated: Use [SuspendedAccount].
const WaitAccount = SuspendedAccount

// Lists is the former name of [ConnectionLists].
//
// Deprecated: Use [ConnectionLists].
type Lists = ConnectionLists

// Answers is the former name of [AnyResponds].
//
// Deprecated: Use [AnyResponds].
func Answers(ctx context.Context, nc *nats.Conn, nodes []string) bool {
	return AnyResponds(ctx, nc, nodes)
}

// AskVarz is the former name of [RequestVarz].
//
// Deprecated: Use [RequestVarz].
func AskVarz(ctx context.Context, nc *nats.Conn, id string) (Varz, error) {
	return RequestVarz(ctx, nc, id)
}

// Held is the former name of [ReplicasByServer].
//
// Deprecated: Use [ReplicasByServer].
func Held(ctx context.Context, nc *nats.Conn, number int) (map[string]map[string]ReplicaState, error) {
	return ReplicasByServer(ctx, nc, number)
}

// Received is the former name of [Monitor.ReceivedMessages].
//
// Deprecated: Use [Monitor.ReceivedMessages].
func (m *Monitor) Received(ctx context.Context, account string) (int64, error) {
	return m.ReceivedMessages(ctx, account)
}

// Leaderless is the former name of [IsLeaderless].
//
// Deprecated: Use [IsLeaderless].
func Leaderless(nc *nats.Conn, timeout time.Duration) bool {
	return IsLeaderless(nc, timeout)
}
