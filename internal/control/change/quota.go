package change

import (
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
)

// This file reserves a part of every bucket for admins and services. nats-server has one limit for all writers. If
// members could fill a bucket, it would accept no barrier and no revocation, and nobody could connect.
// docs/design/decisions/api.md#part-of-each-bucket-is-reserved explains the size of the reserve.

const (
	// memberShare is the fraction of a bucket that non-admin users may fill.
	memberShare = 0.8
	// maxMeasurementAge is how long a measurement of a bucket's usage stays valid. Five newer ones are due in that time, but a
	// leader election may prevent some of them.
	maxMeasurementAge = 30 * time.Second
	// recordOverhead is the largest number of bytes that a server adds to a record: its subject, the headers of a
	// compare-and-set and of the writer, and the frame.
	recordOverhead = 500
)

// checkBucketQuota returns an error if a writer with the given role may not use more space in bucket. Admins, which
// here includes operators and services, always may. Other users may if the bucket's usage is known and below
// memberShare. They also may if exempt is true, which marks a write that removes access or completes an operation.
func checkBucketQuota(role bus.Role, exempt bool, bucket string, usedFraction float64, isUsageKnown bool) error {
	switch {
	case role == bus.Admin || exempt:
		return nil
	case !isUsageKnown:
		return bus.E(bus.Unavailable, "cannot determine how full bucket %s is", bucket).
			WithHint("unibusctl cluster status")
	case usedFraction < memberShare:
		return nil
	}

	return bus.E(bus.Forbidden,
		"internal bucket %s is %.0f %% full. Regular users may fill %.0f %% of it, and the rest is reserved for admins",
		bucket, 100*usedFraction, 100*memberShare).
		WithHint("ask an admin to raise the bucket's size limit: nats --context unibus-ops stream edit %s --max-bytes SIZE",
			stream.Name(bucket))
}

// isQuotaExempt reports whether replacing oldRecord with newRecord may exceed the bucket quota. That is allowed if the
// write removes access or completes an operation. Each record can change in such a way only once, so repeated requests
// cannot fill a bucket.
func isQuotaExempt(oldRecord, newRecord any) bool {
	switch next := newRecord.(type) {
	case record.User:
		old, known := oldRecord.(record.User)
		removesAccess := old.Status == bus.Active && next.Status != bus.Active
		finishesRotation := old.Becomes != "" && next.Becomes == "" // Becomes is set on a new key until its rotation finishes
		return known && (removesAccess || finishesRotation || revokesLoginToken(old, next) || revokesGrantOrWorkload(old, next))
	case bus.Room:
		old, known := oldRecord.(bus.Room)
		archives := old.Status == bus.RoomActive && next.Status == bus.RoomArchived
		purges := !old.Purged && next.Purged
		return known && (archives || purges || next.Hidden != old.Hidden) // Hidden lists the deleted messages
	case record.Membership:
		old, known := oldRecord.(record.Membership)
		limitsTopics := old.Topics == nil && next.Topics != nil
		narrows := next.Status == bus.Removed || next.Role.Rank() < old.Role.Rank() || limitsTopics
		declines := old.Status == bus.Invited && next.Status == bus.Declined
		return known && ((old.Status == bus.Present && narrows) || declines)
	case invite:
		return next.Status != bus.InviteOpen // the invite is being redeemed or withdrawn
	case Reservation:
		return next.User == "" // a username reservation that no user owns
	case QuotaExempt, bus.Forward: // forwarders have limits of their own: see maxForwardBytes
		return true
	}
	return false
}

// revokesGrantOrWorkload reports whether a grant or a workload login that wasn't revoked in oldUser is revoked in newUser.
func revokesGrantOrWorkload(oldUser, newUser record.User) bool {
	countRevoked := func(u record.User) (n int) {
		for _, g := range u.AccountGrants() {
			if g.EndedAt != nil && g.RevokedBy != "" {
				n++
			}
		}
		for _, w := range u.WorkloadLogins() {
			if w.Ended == bus.TokenRevoked {
				n++
			}
		}
		return n
	}
	return countRevoked(newUser) > countRevoked(oldUser)
}

// QuotaExempt is implemented by records that skip the bucket quota check, because the caller has already checked the space for
// them. Finishes is a marker method.
type QuotaExempt interface{ Finishes() }

// previousRecord returns the user, room or membership in state that writing record would replace, or nil.
func previousRecord(state access.State, stored any) any {
	switch r := stored.(type) {
	case record.User:
		if u, _, ok := state.User(r.Key); ok {
			return u
		}
	case bus.Room:
		if room, _, ok := state.Room(r.ID); ok {
			return room
		}
	case record.Membership:
		if m, _, ok := state.Membership(r.Room, r.User); ok {
			return m
		}
	}
	return nil
}

// chargeQuota checks that writer may use more space in bucket, and adds the write to the bucket's last measured usage.
// The write consists of the given number of records, with size bytes in total. exempt skips the check. writer is zero
// for a service or an operator, who count as admins.
func (c *storeCore) chargeQuota(writer bus.UserKey, bucket string, exempt bool, records, size int) error {
	role := bus.Admin
	if writer != (bus.UserKey{}) {
		u, _, _ := c.State().User(writer)
		role = u.Role
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	sample := c.bucketUsage[stream.Name(bucket)]
	isRecent := c.now().Sub(sample.at) < maxMeasurementAge
	if err := checkBucketQuota(role, exempt, bucket, sample.UsedFraction(), isRecent); err != nil {
		return err
	}

	sample.Messages += uint64(records)
	sample.Bytes += uint64(size + records*recordOverhead)
	c.bucketUsage[stream.Name(bucket)] = sample
	return nil
}

// usageSample is the health of a stream, with the time at which it was requested.
type usageSample struct {
	stream.Health
	at time.Time
}

// SetStreamHealth updates the bucket usage that quota checks rely on, from reports measured at time at. If it is not called
// for 30 s, non-admin users cannot change anything.
func (s *Store) SetStreamHealth(at time.Time, reports []stream.Health) {
	s.core.mu.Lock()
	defer s.core.mu.Unlock()
	for _, h := range reports {
		if h.Replicas != 0 { // the stream responded
			s.core.bucketUsage[h.Stream] = usageSample{h, at}
		}
	}
}
