package change

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/quorum"
	"unibus.internal/internal/natsd/stream"
)

// forwarderRecord is a forwarder as it is stored.
type forwarderRecord struct {
	bus.Forward
	// Seen is when a worker last saved the forwarder. Only RefreshForwarders sets it, from storage level 13 on. Without
	// it, that time is the one at which the record was written.
	Seen time.Time `json:"seen,omitzero"`
}

func forwardKey(f bus.Forward) string {
	return string(f.Room) + "." + f.User.Hex() + "." + string(f.Name)
}

// SaveForwarder stores the state of a forwarder, a worker that delivers a room's messages elsewhere. The write succeeds
// only if the stored record is still at revision, which is 0 for a new forwarder. It doesn't wait for other services to
// apply the record, because no access decision depends on it.
func SaveForwarder(ctx context.Context, s *Store, forwarder bus.Forward, revision uint64) (bus.ForwardInfo, error) {
	if err := forwarder.Validate(); err != nil {
		return bus.ForwardInfo{}, err
	}
	forwarder, err := truncateForwarder(forwarder)
	if err != nil {
		return bus.ForwardInfo{}, err
	}

	// A record is stored under its user's key. If the user has a new key since the last save, the forwarder has to
	// move: this call creates a record under the new key, and retires oldKeyRecord.
	oldKeyRecord, err := inheritedForwarder(ctx, s, forwarder, revision)
	if err != nil {
		return bus.ForwardInfo{}, err
	}

	// A new forwarder and a move both add a record, so both count against the limits.
	if revision == 0 || oldKeyRecord != nil {
		if err := checkForwarderLimits(ctx, s, forwarder); err != nil {
			return bus.ForwardInfo{}, err
		}
	}

	a := s.newAttempt()
	defer a.End()

	// Write the record. revision goes in as the revision to expect, and comes out as the new one.
	if oldKeyRecord != nil {
		revision = 0 // expect no record under the new key
	}
	revision, err = a.Write(ctx, stream.Forwards, forwardKey(forwarder), forwarder, revision)

	// Finish a move by marking the old record as removed. If that fails, lists still omit it while the new one is in
	// use.
	if oldKeyRecord != nil && err == nil {
		oldKeyRecord.Ended = true
		_, _ = a.Write(ctx, stream.Forwards, forwardKey(oldKeyRecord.Forward), oldKeyRecord.Forward, oldKeyRecord.Revision)
	}
	return forwardInfo(s, forwarderRecord{Forward: forwarder}, stream.Message{Sequence: revision, At: a.now()}), err
}

// inheritedForwarder returns forwarder f's record if that is still stored under a former key of its user, and has the
// given revision. LoadForwarder returns such a record after a key rotation. In any other case the result is nil.
func inheritedForwarder(ctx context.Context, s *Store, f bus.Forward, revision uint64) (*bus.ForwardInfo, error) {
	// A new forwarder (revision 0) inherits nothing, and neither does a user who has had only one key.
	if revision == 0 || len(keyHistory(s.State(), f.User)) == 1 {
		return nil, nil
	}

	stored, err := findForwarder(ctx, s, f)
	if err != nil || stored.User == f.User || stored.Revision != revision {
		return nil, err
	}
	return &stored, nil
}

// keyHistory returns the user key k and the keys that it replaced, newest first. It stops where a rebuilt host
// reclaimed the username with a new key, because that key inherits nothing from the earlier ones.
func keyHistory(state access.State, k bus.UserKey) []bus.UserKey {
	keys := []bus.UserKey{k}

	// u.Rotates is the key that u's key replaced.
	for u, _, _ := state.User(k); u.Rotates != nil; u, _, _ = state.User(*u.Rotates) {
		// Stop at a key whose rotations don't lead to k, which means that the username was reclaimed, and at a cycle.
		if state.NewestKey(*u.Rotates) != k || slices.Contains(keys, *u.Rotates) {
			break
		}
		keys = append(keys, *u.Rotates)
	}
	return keys
}

// LoadForwarder reads the state of a forwarder from the stream leader. Revision is 0 if there is none. The result may be
// stale, which the next SaveForwarder detects. After a key rotation it is the state that the former key has left.
func LoadForwarder(ctx context.Context, s *Store, room bus.RoomID, user bus.UserKey, name bus.HookName) (bus.ForwardInfo, error) {
	info, err := findForwarder(ctx, s, bus.Forward{V: 1, Room: room, User: user, Name: name})
	if err == nil {
		info.User = user
	}
	return info, err
}

// findForwarder looks for forwarder f's record under its user's current key, and then under their former keys. It
// returns the first one that it finds, or f itself with revision 0 if there is none.
func findForwarder(ctx context.Context, s *Store, f bus.Forward) (bus.ForwardInfo, error) {
	for _, key := range keyHistory(s.State(), f.User) {
		stored := forwarderRecord{Room: f.Room, User: key, Name: f.Name}
		msg, err := s.Last(ctx, stream.Forwards, forwardKey(stored.Forward))
		switch {
		case err != nil:
			return bus.ForwardInfo{}, bus.E(bus.Unavailable, "%s: read of forwarder %s: %w", quorum.Fault(err), f.Name, err)
		case msg == nil: // no record under this key
		case json.Unmarshal(msg.Data, &stored) != nil || stored.Validate() != nil:
			return bus.ForwardInfo{}, bus.E(bus.Internal, "the state of forwarder %s cannot be read", f.Name)
		default:
			return forwardInfo(s, stored, *msg), nil
		}
	}
	return forwardInfo(s, forwarderRecord{Forward: f}, stream.Message{}), nil
}

// forwardInfo returns f with its user's name and its status. m is the stream message that stores f, and is zero if
// there is none.
func forwardInfo(s *Store, f forwarderRecord, m stream.Message) bus.ForwardInfo {
	state := s.State()
	u, _, _ := state.User(f.User)
	seen := cmp.Or(f.Seen, m.At).UTC()
	return bus.ForwardInfo{Forward: f.Forward, Handle: u.Handle, Seen: seen, Is: f.Status(seen, state.Now), Revision: m.Sequence}
}

// ListForwarders returns the forwarders of all active rooms, sorted by room and name. It omits removed forwarders.
func ListForwarders(ctx context.Context, s *Store) ([]bus.ForwardInfo, error) {
	all, err := listAllForwarders(ctx, s)
	state := s.State()
	all = slices.DeleteFunc(currentForwarders(state, all), func(f bus.ForwardInfo) bool {
		room, _, _ := state.Room(f.Room)
		return room.Status != bus.RoomActive
	})
	all = withoutReplaced(all, func(f bus.ForwardInfo) bool { return isOrphaned(state, f) })

	slices.SortFunc(all, func(a, b bus.ForwardInfo) int {
		return cmp.Or(cmp.Compare(a.Room, b.Room), cmp.Compare(a.Name, b.Name), cmp.Compare(a.Handle, b.Handle))
	})
	return all, err
}

// currentForwarders returns one record for each forwarder that hasn't been removed. If key rotations have left several,
// that is the one under the newest key, as in LoadForwarder.
func currentForwarders(state access.State, all []bus.ForwardInfo) []bus.ForwardInfo {
	isStored := map[string]bool{}
	for _, f := range all {
		isStored[forwardKey(f.Forward)] = true
	}

	return slices.DeleteFunc(slices.Clone(all), func(f bus.ForwardInfo) bool {
		keys := keyHistory(state, state.NewestKey(f.User))
		newerKeys := keys[:max(0, slices.Index(keys, f.User))]
		isOutdatedStall := f.Name == bus.StalledSubscriberName && f.Is == bus.ForwarderNoWorker
		return f.Ended || isOutdatedStall || slices.ContainsFunc(newerKeys, func(key bus.UserKey) bool {
			return isStored[forwardKey(bus.Forward{Room: f.Room, User: key, Name: f.Name})]
		})
	})
}

// isOrphaned reports whether a forwarder's user is revoked or has left the room. A user who merely has a new key can
// still run the forwarder.
func isOrphaned(state access.State, f bus.ForwardInfo) bool {
	key := state.NewestKey(f.User)
	user, _, _ := state.User(key)
	m, _, _ := state.Membership(f.Room, key)
	return user.Status == bus.Revoked || m.Status != bus.Present
}

// withoutReplaced returns all without the orphaned forwarders that have been replaced, that is, for which a forwarder
// with the same room and name exists that isn't orphaned.
//
// An orphan's user can no longer run it, and nobody else may remove it, so it is hidden instead. An orphan without a
// replacement stays in the list, to show that nobody does its work.
func withoutReplaced(all []bus.ForwardInfo, isOrphan func(bus.ForwardInfo) bool) []bus.ForwardInfo {
	return slices.DeleteFunc(slices.Clone(all), func(f bus.ForwardInfo) bool {
		return isOrphan(f) && slices.ContainsFunc(all, func(other bus.ForwardInfo) bool {
			return other.Room == f.Room && other.Name == f.Name && !isOrphan(other)
		})
	})
}

const maxConcurrentForwarderReads = 16

// listAllForwarders returns every stored forwarder, including removed ones. It reads each key instead of
// using a consumer. Every node calls it periodically, and creating a consumer would be a write on all servers each
// time.
func listAllForwarders(ctx context.Context, s *Store) ([]bus.ForwardInfo, error) {
	ctx, cancel := withWriteTimeout(ctx)
	defer cancel()

	forwarders := []bus.ForwardInfo{}
	subjects, err := stream.Subjects(ctx, s.core.conn, stream.Name(stream.Forwards), stream.Subject(stream.Forwards, ">"))
	if err != nil {
		return forwarders, bus.E(bus.Unavailable, "read the forwarders: %w", err)
	}

	// One after the other, a few hundred reads would take too long on a busy or distant leader.
	keys := make([]string, len(subjects))
	msgs := make([]*stream.Message, len(subjects))
	errs := make([]error, len(subjects))
	var reads errgroup.Group
	reads.SetLimit(maxConcurrentForwarderReads)
	for i, subject := range subjects {
		keys[i] = strings.TrimPrefix(subject, stream.Subject(stream.Forwards, ""))
		reads.Go(func() error {
			msgs[i], errs[i] = s.Last(ctx, stream.Forwards, keys[i])
			return nil
		})
	}
	_ = reads.Wait() // the errors are in errs, where the first in order wins
	if err := cmp.Or(errs...); err != nil {
		return forwarders, bus.E(bus.Unavailable, "read the forwarders: %w", err)
	}

	for i, msg := range msgs {
		// Skip records that have disappeared, are invalid, or are stored under the wrong key.
		var f forwarderRecord
		if msg != nil && json.Unmarshal(msg.Data, &f) == nil && keys[i] == forwardKey(f.Forward) && f.Validate() == nil {
			forwarders = append(forwarders, forwardInfo(s, f, *msg))
		}
	}
	return forwarders, nil
}
