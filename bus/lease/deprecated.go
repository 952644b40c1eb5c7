package lease

import (
	"context"
	"time"

	"unibus.internal/bus/stream"
)

// This file keeps the names of earlier releases working. It holds only aliases and wrappers.

// Knows is the former name of [Holder.MaxLevel].
//
// Deprecated: Use [Holder.MaxLevel].
func (h Holder) Knows() stream.Level {
	return h.MaxLevel()
}

// Memory is the former name of [View.PersistedState].
//
// Deprecated: Use [View.PersistedState].
func (v *View) Memory() PersistedState {
	return v.PersistedState()
}

// Cut is the former name of [Snapshot].
//
// Deprecated: Use [Snapshot].
type Cut = Snapshot

// Cut is the former name of [View.Snapshot].
//
// Deprecated: Use [View.Snapshot].
func (v *View) Cut(ctx context.Context) (Cut, error) {
	return v.Snapshot(ctx)
}

// Setback is the former name of [View.DetectedRollback].
//
// Deprecated: Use [View.DetectedRollback].
func (v *View) Setback() (what, node string) {
	return v.DetectedRollback()
}

// AcceptSetback is the former name of [View.AcceptRollback].
//
// Deprecated: Use [View.AcceptRollback].
func (v *View) AcceptSetback(ctx context.Context) error {
	return v.AcceptRollback(ctx)
}

// Lasts is the former name of [View.IsLeaseValid].
//
// Deprecated: Use [View.IsLeaseValid].
func (v *View) Lasts(until time.Time) bool {
	return v.IsLeaseValid(until)
}

// SetAway is the former name of [View.SetOutOfService].
//
// Deprecated: Use [View.SetOutOfService].
func (v *View) SetAway(why string) {
	v.SetOutOfService(why)
}

// Longest is the former name of [MaxLease].
//
// Deprecated: Use [MaxLease].
const Longest = MaxLease

// Shortest is the former name of [MinLease].
//
// Deprecated: Use [MinLease].
const Shortest = MinLease

// Complete is the former name of [View.IsLoaded].
//
// Deprecated: Use [View.IsLoaded].
func (v *View) Complete() bool {
	return v.IsLoaded()
}

// Enforced is the former name of [EnforcementResult].
//
// Deprecated: Use [EnforcementResult].
type Enforced = EnforcementResult

// Place is the former name of [StreamPosition].
//
// Deprecated: Use [StreamPosition].
type Place = StreamPosition

// Memory is the former name of [PersistedState].
//
// Deprecated: Use [PersistedState].
type Memory = PersistedState
