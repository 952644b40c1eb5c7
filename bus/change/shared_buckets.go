package change

import (
	"encoding/json"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
)

// This file keeps one kind of record from filling a bucket that it shares with other kinds.
// Unlike the admin reserve of quota.go, these limits also hold for admins.

const (
	// maxInviteFill is the part of their bucket that new invites may fill. The rest is for the
	// cursors of forwarders and read hooks, the daily usage, and for redeeming and withdrawing.
	maxInviteFill = bus.MemberStorageFraction
	// maxRecordFill is the part of their bucket that new users, rooms and memberships may fill.
	// The rest is for revokes and for the barriers without which nobody can log in.
	maxRecordFill = 0.95
	// maxForwardBytes limits the record of a forwarder. bus.MaxForwards of them, with all their
	// revisions, then take less than half of the bucket, and need no other limit.
	maxForwardBytes = 800
)

// mayUseSharedBucket decides whether a record may use more of a shared bucket. exists: it replaces one that
// the View has.
func mayUseSharedBucket(record any, exists bool, bucket string, filled float64) error {
	var limit float64
	var kind, rest string
	switch r := record.(type) {
	case invite:
		exists = r.Status != bus.InviteOpen
		limit, kind, rest = maxInviteFill, "invites", "cursors; invites leave it after 31 days"
	case bus.User, bus.Room, bus.Membership:
		limit, kind, rest = maxRecordFill, "users, rooms and members", "logins and revokes"
	default:
		return nil
	}
	if exists || filled < limit {
		return nil
	}
	return bus.E(bus.Forbidden, "bucket %s is filled to %.0f %%, and new %s may fill %.0f %% of it: the rest is for %s",
		stream.Name(bucket), 100*filled, kind, 100*limit, rest).
		WithHint("an admin raises its limit: nats --context unibus-ops stream edit %s --max-bytes SIZE", stream.Name(bucket))
}

// checkSharedBucket calls mayUseSharedBucket with the last measurement. Without a valid one it allows the
// write: emergency commands measure nothing.
func (a *Attempt) checkSharedBucket(bucket string, record any) error {
	a.mu.Lock()
	m := a.bucketUsage[stream.Name(bucket)]
	a.mu.Unlock()
	if a.now().Sub(m.at) >= maxMeasurementAge {
		return nil
	}
	return mayUseSharedBucket(record, previousRecord(a.State(), record) != nil, bucket, m.UsedFraction())
}

// truncateForwarder shortens the texts of a forwarder until its record has maxForwardBytes at most.
// The holder is compared, so it stays whole.
func truncateForwarder(f bus.Forward) (bus.Forward, error) {
	for {
		raw, err := json.Marshal(f)
		switch {
		case err == nil && len(raw) <= maxForwardBytes:
			return f, nil
		case err != nil || f.Why == "":
			return f, bus.E(bus.Invalid, "the state of forward %s takes more than %d bytes", f.Name, maxForwardBytes)
		}
		f.Why = string([]rune(f.Why)[:len([]rune(f.Why))*3/4])
	}
}
