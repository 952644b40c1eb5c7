package stream

import (
	"context"
	"encoding/json"
	"time"

	"unibus.internal/bus"

	"github.com/nats-io/nats.go"

	"github.com/nats-io/nats.go/jetstream"
)

// This file keeps the names of earlier releases working. It holds only aliases and wrappers.

// Lost is the former name of [LostError].
//
// Deprecated: Use [LostError].
func Lost(name string) *bus.Error {
	return LostError(name)
}

// IsTaken is the former name of [IsDuplicateInFlight].
//
// Deprecated: Use [IsDuplicateInFlight].
func IsTaken(err error) bool {
	return IsDuplicateInFlight(err)
}

// Raise is the former name of [RaiseLimits].
//
// Deprecated: Use [RaiseLimits].
func Raise(ctx context.Context, nc *nats.Conn, raised func(name string, from, to int64)) error {
	return RaiseLimits(ctx, nc, raised)
}

// Kept is the former name of [RetentionShortfall].
//
// Deprecated: Use [RetentionShortfall].
func Kept(name string, state jetstream.StreamState, now time.Time) (promised, missing time.Duration) {
	return RetentionShortfall(name, state, now)
}

// Direct is the former name of [DirectGet].
//
// Deprecated: Use [DirectGet].
func Direct(ctx context.Context, nc *nats.Conn, name string, request any) (msgs []Message, more bool, err error) {
	return DirectGet(ctx, nc, name, request)
}

// Copies is the former name of [Health.CurrentReplicas].
//
// Deprecated: Use [Health.CurrentReplicas].
func (h Health) Copies() int {
	return h.CurrentReplicas()
}

// Settling is the former name of [Health.IsCatchingUp].
//
// Deprecated: Use [Health.IsCatchingUp].
func (h Health) Settling() bool {
	return h.IsCatchingUp()
}

// Filled is the former name of [Health.UsedFraction].
//
// Deprecated: Use [Health.UsedFraction].
func (h Health) Filled() (part float64) {
	return h.UsedFraction()
}

// NearLimit is the former name of [UsageWarningThreshold].
//
// Deprecated: Use [UsageWarningThreshold].
const NearLimit = UsageWarningThreshold

// HealthNear is the former name of [HealthFromMonitor].
//
// Deprecated: Use [HealthFromMonitor].
func HealthNear(ctx context.Context, nc *nats.Conn, near []json.RawMessage) []Health {
	return HealthFromMonitor(ctx, nc, near)
}

// Mark is the former name of [Level.Metadata].
//
// Deprecated: Use [Level.Metadata].
func (l Level) Mark() map[string]string {
	return l.Metadata()
}

// BeforeLevels is the former name of [IsPreRelease].
//
// Deprecated: Use [IsPreRelease].
func BeforeLevels(users jetstream.StreamConfig) bool {
	return IsPreRelease(users)
}

// Frame is the former name of [MessageOverhead].
//
// Deprecated: Use [MessageOverhead].
const Frame = MessageOverhead

// Newest is the former name of [LastPerKey].
//
// Deprecated: Use [LastPerKey].
func Newest(bucket string) nats.ConsumerConfig {
	return LastPerKey(bucket)
}

// Waiting is the former name of [Reader.Buffered].
//
// Deprecated: Use [Reader.Buffered].
func (r *Reader) Waiting() int {
	return r.Buffered()
}
