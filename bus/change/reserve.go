package change

import (
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/stream"
)

// This file reserves a part of every bucket for admins and services. nats-server has
// one limit for all writers. If members could fill a bucket, it would accept no
// barrier and no revoke, and nobody could connect.
// docs/security/decisions/limits.md#members-can-fill-a-bucket-to-80- explains the size of the
// reserve.

const (
	// memberShare is the part of a bucket that members may fill.
	memberShare = 0.8
	// measuredGood is the time for which a measurement is valid. Five newer ones are
	// due in that time, and an election may prevent some of them.
	measuredGood = 30 * time.Second
	// recordOverhead is the largest number of bytes that a server adds to a record:
	// its subject, the headers of a compare-and-set and of the writer, and the frame.
	recordOverhead = 500
)

// mayFill decides whether a write may use space in a bucket. Admins, operators and
// services always may. A member may if the bucket is known to be filled to less than
// memberShare. A member also may if the write ends access or finishes something.
func mayFill(role bus.Role, ends bool, bucket string, filled float64, known bool) error {
	switch {
	case role == bus.Admin || ends:
		return nil
	case !known:
		return bus.E(bus.Unavailable, "how full bucket %s is cannot be known now", bucket).WithHint("unibusctl cluster status")
	case filled < memberShare:
		return nil
	}
	return bus.E(bus.Forbidden, "bucket %s is filled to %.0f %%, and members may fill %.0f %% of it: the rest is for admins", bucket, 100*filled, 100*memberShare).
		WithHint("an admin raises its limit: nats --context unibus-ops stream edit %s --max-bytes SIZE", stream.Name(bucket))
}

// ends reports whether a record takes away access that the previous one gave, or
// finishes something. Each record can do so only once, so repeated requests cannot
// fill a bucket.
func ends(was, is any) bool {
	switch is := is.(type) {
	case bus.User:
		was, known := was.(bus.User)
		return known && (was.Status == bus.Active && is.Status != bus.Active || was.Becomes != "" && is.Becomes == "")
	case bus.Room:
		was, known := was.(bus.Room)
		return known && (was.Status == bus.RoomActive && is.Status == bus.RoomArchived || !was.Purged && is.Purged || is.Hidden != was.Hidden)
	case bus.Membership:
		was, known := was.(bus.Membership)
		return known && (was.Status == bus.Present && (is.Status == bus.Removed || is.Role.Rank() < was.Role.Rank()) ||
			was.Status == bus.Invited && is.Status == bus.Declined)
	case invite:
		return is.Status != bus.InviteOpen
	case Reservation:
		return is.User == ""
	case Finishes, bus.Forward: // forwarders have limits of their own: see maxForwardBytes
		return true
	}
	return false
}

// Finishes marks a record for which the caller has checked the space before.
type Finishes interface{ Finishes() }

// before returns the record that a new one replaces, from the View, or nil.
func before(now access.State, record any) any {
	switch r := record.(type) {
	case bus.User:
		if u, _, ok := now.User(r.Key); ok {
			return u
		}
	case bus.Room:
		if room, _, ok := now.Room(r.ID); ok {
			return room
		}
	case bus.Membership:
		if m, _, ok := now.Membership(r.Room, r.User); ok {
			return m
		}
	}
	return nil
}

// fill calls mayFill for a number of records with size bytes in total. who is the
// user who writes, or zero for a service or an operator. fill adds the records to the
// last measurement.
func (h *hub) fill(who bus.UserKey, bucket string, ends bool, records, size int) error {
	role := bus.Admin
	if who != (bus.UserKey{}) {
		u, _, _ := h.State().User(who)
		role = u.Role
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	m := h.filled[stream.Name(bucket)]
	known := h.now().Sub(m.at) < measuredGood
	if err := mayFill(role, ends, bucket, m.Filled(), known); err != nil {
		return err
	}
	m.Messages += uint64(records)                    //nolint:gosec // not negative
	m.Bytes += uint64(size + records*recordOverhead) //nolint:gosec // not negative
	h.filled[stream.Name(bucket)] = m
	return nil
}

// measured is a report with the time of its request.
type measured struct {
	stream.Health
	at time.Time
}

// Measured gives the Store a measurement of the streams from the time at. After 30 s
// without one, members cannot change anything.
func (s *Store) Measured(at time.Time, reports []stream.Health) {
	s.hub.mu.Lock()
	defer s.hub.mu.Unlock()
	for _, h := range reports {
		if h.Replicas != 0 { // it answered
			s.hub.filled[h.Stream] = measured{h, at}
		}
	}
}
