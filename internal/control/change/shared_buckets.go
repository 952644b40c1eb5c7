package change

import (
	"context"
	"encoding/json"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
)

// This file keeps one kind of record from filling a bucket that it shares with other kinds.
// Unlike the admin reserve of quota.go, these limits also hold for admins.

const (
	// maxInviteFill is the fraction of the invites bucket that new invites may fill. The rest is reserved for the cursors of
	// forwarders and read tokens, the daily usage records, and for redeeming and withdrawing invites.
	maxInviteFill = record.MemberStorageFraction
	// maxRecordFill is the fraction of the users bucket that new users, rooms and memberships may fill. The rest is
	// reserved for revocations, and for the lease renewal records without which nobody can log in.
	maxRecordFill = 0.95
	// maxForwardBytes is the maximum size of a forwarder's record. At this size, record.MaxForwards records with all their
	// revisions take less than half of the bucket, so they need no other limit.
	maxForwardBytes = 800
)

// mayUseSharedBucket keeps new records from filling a bucket completely, because other writes to it, such as
// revocations, must keep working. It returns a bus.Forbidden error if record is new, and the bucket is fuller than the
// limit for its kind. usedFraction is how full the bucket is, from 0 to 1.
//
// Updates of existing records are always allowed. The caller passes isUpdate for users, rooms and memberships. For
// invites the argument is ignored, and the answer is derived from the record.
func mayUseSharedBucket(stored any, isUpdate bool, bucket string, usedFraction float64) error {
	var limit float64
	var kind, restIsFor string // for the error message: what was rejected, and what the free space is kept for
	switch r := stored.(type) {
	case invite:
		isUpdate = r.Status != bus.InviteOpen // an invite is created open, so any other status is an update
		limit = maxInviteFill
		kind = "invites"
		restIsFor = "cursors; invites leave it after 31 days" // readers' cursors share this bucket; old invites free their space
	case record.User, bus.Room, record.Membership:
		limit = maxRecordFill
		kind = "users, rooms and members"
		restIsFor = "logins and revokes"
	case access.ReusableInvite:
		// Likewise, and an invite that another admin has taken over must have existed before.
		isUpdate = r.Status != bus.InviteOpen || r.TakenOverFrom != ""
		limit = maxRecordFill
		kind = "reusable invites"
		restIsFor = "logins and revokes"
	default:
		return nil
	}

	if isUpdate || usedFraction < limit {
		return nil
	}
	return bus.E(bus.Forbidden, "internal bucket %s is %.0f %% full, and new %s may fill %.0f %% of it: the rest is for %s",
		stream.Name(bucket), 100*usedFraction, kind, 100*limit, restIsFor).
		WithHint("ask an admin to raise the bucket's size limit: nats --context unibus-ops stream edit %s --max-bytes SIZE",
			stream.Name(bucket))
}

// checkSharedBucket returns an error if bucket is too full for a new record of this kind: see mayUseSharedBucket.
// Without a recent measurement it allows the write, because emergency commands take no measurements.
func (a *Attempt) checkSharedBucket(ctx context.Context, bucket string, record any) error {
	a.mu.Lock()
	sample := a.bucketUsage[stream.Name(bucket)]
	a.mu.Unlock()
	if a.now().Sub(sample.at) >= maxMeasurementAge {
		return nil
	}

	isUpdate := previousRecord(a.State(), record) != nil
	fullErr := mayUseSharedBucket(record, isUpdate, bucket, sample.UsedFraction())
	if fullErr == nil {
		return nil
	}

	// Measure again: the admin may have raised the limit since the last measurement, as the error suggests.
	ctx, cancel := withWriteTimeout(ctx)
	defer cancel()
	current := stream.HealthOf(ctx, a.conn, stream.Name(bucket))
	if current.Replicas == 0 { // the stream has not responded
		return fullErr
	}
	return mayUseSharedBucket(record, isUpdate, bucket, current.UsedFraction())
}

// truncateForwarder shortens f.Why, the last delivery error, until the encoded record fits into maxForwardBytes. It
// returns an error if that isn't enough. It never shortens f.Holder, the active worker's name, because that field is
// used in comparisons.
func truncateForwarder(f bus.Forward) (bus.Forward, error) {
	for {
		raw, err := json.Marshal(f)
		switch {
		case err == nil && len(raw) <= maxForwardBytes:
			return f, nil
		case err != nil || f.Why == "":
			return f, bus.E(bus.Invalid, "the state of forwarder %s takes more than %d bytes", f.Name, maxForwardBytes)
		}
		f.Why = string([]rune(f.Why)[:len([]rune(f.Why))*3/4]) // drop the last quarter
	}
}
