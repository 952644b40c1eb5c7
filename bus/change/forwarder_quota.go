package change

import (
	"context"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
)

// forwarderID identifies a forwarder across the key rotations of its user. Each rotation leaves a record of the forwarder behind.
type forwarderID struct {
	person bus.UserKey // their first key
	room   bus.RoomID
	name   bus.HookName
}

// checkForwarderLimits returns an error unless f may get a new record. Two concurrent creations may exceed the limits by one.
func checkForwarderLimits(ctx context.Context, s *Store, f bus.Forward) error {
	all, err := listAllForwarders(ctx, s)
	if err != nil {
		return err
	}
	state := s.State()
	u, _, _ := state.User(f.User)
	return judgeNewForwarderRecord(all, f, u, func(k bus.UserKey) bus.UserKey { return state.Person(k).First })
}

// judgeNewForwarderRecord decides whether f, whose user is u, may be stored in addition to the existing records, which are all.
// firstKey returns the first key of a person.
func judgeNewForwarderRecord(all []bus.ForwardInfo, f bus.Forward, u bus.User, firstKey func(bus.UserKey) bus.UserKey) error {
	id := forwarderID{firstKey(f.User), f.Room, f.Name}
	known := map[forwarderID]bool{}
	var ownForwarders, ownRecords int
	for _, other := range all {
		otherID := forwarderID{firstKey(other.User), other.Room, other.Name}
		if otherID.person == id.person {
			ownRecords++
			if !known[otherID] {
				ownForwarders++
			}
		}
		known[otherID] = true
	}
	isFull := len(known) >= bus.MaxForwards || ownForwarders >= bus.ForwardsPerUser
	// Nobody can delete a forwarder's record. Without a limit for keys that users choose themselves, a user could fill
	// the bucket by moving their forwarders from key to key.
	choseOwnKey := access.IsSelfRotated(u) || u.IsReclaimed()
	switch {
	case isFull && !known[id]:
		return bus.E(bus.Forbidden, "a cluster may have at most %d forwards, and a user %d; removed ones count for a month",
			bus.MaxForwards, bus.ForwardsPerUser).
			WithHint("unibusctl room forwarders shows them. Use --name of an old one again")
	case choseOwnKey && ownRecords >= bus.MaxForwards:
		return bus.E(bus.Forbidden, "the keys of %s have left %d records of forwarders within a month, the most a user may create",
			u.Handle, ownRecords).
			WithHint("an admin runs: unibusctl user rotate %s --sign-pub KEY", u.Handle)
	}
	return nil
}
