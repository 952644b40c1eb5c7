package replica

import (
	"context"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus/stream"
)

// This file keeps the names of earlier releases working. It holds only aliases and wrappers.

// Reports is the former name of [ReportsPerNode].
//
// Deprecated: Use [ReportsPerNode].
const Reports = ReportsPerNode

// Leaderless is the former name of [ReadLeaderless].
//
// Deprecated: Use [ReadLeaderless].
func Leaderless(ctx context.Context, nc *nats.Conn, name string, last map[string]uint64, each func(stream.Message) error) error {
	return ReadLeaderless(ctx, nc, name, last, each)
}

// Between is the former name of [ReadRange].
//
// Deprecated: Use [ReadRange].
func Between(ctx context.Context, nc *nats.Conn, name string, from, to uint64, each func(stream.Message) error) error {
	return ReadRange(ctx, nc, name, from, to, each)
}

// Newest is the former name of [ReadLastPerSubject].
//
// Deprecated: Use [ReadLastPerSubject].
func Newest(ctx context.Context, nc *nats.Conn, name, filter string, each func(stream.Message) error) error {
	return ReadLastPerSubject(ctx, nc, name, filter, each)
}
