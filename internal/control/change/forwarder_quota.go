package change

import (
	"context"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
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

// checkNewForwarderRecord returns an error if storing a new record for owner's forwarder would exceed a limit. There
// are three: on forwarders in the cluster, on forwarders per user, and on records per user.
//
// Records and forwarders differ, because a forwarder gets a new record whenever its user gets a new key. A user with
// one forwarder and two key rotations can have three records. firstKey maps any key of a user to their first, which
// identifies them across rotations.
func checkNewForwarderRecord(existing []bus.ForwardInfo, forwarder bus.Forward, owner record.User, firstKey func(bus.UserKey) bus.UserKey) error {
	id := forwarderID{firstKey(forwarder.User), forwarder.Room, forwarder.Name}

	// Count the owner's records and forwarders. seen ends up with every forwarder in the cluster, and meanwhile keeps
	// the owner's from being counted twice.
	seen := map[forwarderID]bool{}
	var ownerForwarders, ownerRecords int
	for _, other := range existing {
		otherID := forwarderID{firstKey(other.User), other.Room, other.Name}
		if otherID.person == id.person {
			ownerRecords++
			if !seen[otherID] {
				ownerForwarders++
			}
		}
		seen[otherID] = true
	}

	atForwarderLimit := len(seen) >= record.MaxForwards || ownerForwarders >= record.ForwardsPerUser
	// Nobody can delete a record, so a user could fill the bucket by changing keys again and again. That takes a way to
	// get keys without an admin. So limit the records of a user who got their present key by rotating it themselves, or
	// by enrolling again with a reusable invite (IsReclaimed).
	canGetNewKeysAlone := access.IsSelfRotated(owner) || owner.IsReclaimed()

	switch {
	case atForwarderLimit && !seen[id]: // a new record of an existing forwarder doesn't add a forwarder
		return bus.E(bus.Forbidden, "a cluster may have at most %d forwards, and a user %d; removed ones count for a month",
			record.MaxForwards, record.ForwardsPerUser).
			WithHint("unibusctl room forwarders shows them. Use --name of an old one again")
	case canGetNewKeysAlone && ownerRecords >= record.MaxForwards: // MaxForwards doubles as the limit on one user's records
		return bus.E(bus.Forbidden, "the keys of %s have left %d records of forwarders within a month, the most a user may create",
			owner.Handle, ownerRecords).
			WithHint("an admin runs: unibusctl user rotate %s --sign-pub KEY", owner.Handle)
	}
	return nil
}
