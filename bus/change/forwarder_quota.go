package change

import (
	"context"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
)

// forwarderID identifies a forwarder across the key rotations of its user. Each rotation leaves a record of the forwarder behind.
type forwarderID struct {
	person bus.UserKey // the user's first key
	room   bus.RoomID
	name   bus.HookName
}

// checkForwarderLimits returns an error if a new record for forwarder f would exceed the limits on forwarders. Two
// concurrent creations may exceed the limits by one.
func checkForwarderLimits(ctx context.Context, s *Store, f bus.Forward) error {
	all, err := listAllForwarders(ctx, s)
	if err != nil {
		return err
	}

	// Identify each user by their first key, so that the limits hold across key rotations.
	state := s.State()
	u, _, _ := state.User(f.User)
	return checkNewForwarderRecord(all, f, u, func(k bus.UserKey) bus.UserKey { return state.Person(k).First })
}

// checkNewForwarderRecord returns an error if adding a record for owner's forwarder to the existing ones would exceed a
// limit: on forwarders in the cluster, on forwarders per user, or on records per user. firstKey maps any key of a user
// to their first key, which identifies them across key rotations.
func checkNewForwarderRecord(existing []bus.ForwardInfo, forwarder bus.Forward, owner bus.User, firstKey func(bus.UserKey) bus.UserKey) error {
	id := forwarderID{firstKey(forwarder.User), forwarder.Room, forwarder.Name}

	// Count forwarders and records separately, because each key rotation leaves another record of the same forwarder.
	distinct := map[forwarderID]bool{}
	var ownerForwarders, ownerRecords int
	for _, other := range existing {
		otherID := forwarderID{firstKey(other.User), other.Room, other.Name}
		if otherID.person == id.person {
			ownerRecords++
			if !distinct[otherID] {
				ownerForwarders++
			}
		}
		distinct[otherID] = true
	}

	isFull := len(distinct) >= bus.MaxForwards || ownerForwarders >= bus.ForwardsPerUser
	// Nobody can delete a forwarder's record. So a user who can get new keys without an admin, by rotating their own
	// key or by enrolling again with a reusable invite, could fill the bucket by moving their forwarders from key to
	// key. Limit such a user's records too.
	choseOwnKey := access.IsSelfRotated(owner) || owner.IsReclaimed()

	switch {
	case isFull && !distinct[id]: // a new record of an existing forwarder doesn't add a forwarder
		return bus.E(bus.Forbidden, "a cluster may have at most %d forwards, and a user %d; removed ones count for a month",
			bus.MaxForwards, bus.ForwardsPerUser).
			WithHint("unibusctl room forwarders shows them. Use --name of an old one again")
	case choseOwnKey && ownerRecords >= bus.MaxForwards:
		return bus.E(bus.Forbidden, "the keys of %s have left %d records of forwarders within a month, the most a user may create",
			owner.Handle, ownerRecords).
			WithHint("an admin runs: unibusctl user rotate %s --sign-pub KEY", owner.Handle)
	}
	return nil
}
