package change

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
)

const (
	// maxSelfRotations is the number of new keys that users may give themselves within selfRotationWindow. Otherwise a
	// thief could replace a stolen key faster than an admin can revoke it.
	maxSelfRotations   = 3
	selfRotationWindow = 24 * time.Hour
)

// RevokePerson revokes user, given as a handle or a key, together with every key that the user has rotated to since. So
// a thief who has rotated a stolen key has no access when RevokePerson returns.
//
// For a handle, it revokes the person's newest key, whoever created it. For a key, it revokes only that key and the
// successors that its holder created. If an admin has given the person a later key, that key remains valid and is
// returned in Result.Kept.
//
// Both a revocation and a rotation use a compare-and-set over all users. If a rotation wins the race, RevokePerson sees
// the new key and revokes that one.
func (s *Store) RevokePerson(ctx context.Context, user string) (Result, error) {
	for {
		if err := s.core.ensureCurrent(ctx); err != nil {
			return Result{}, err
		}
		lineage, err := s.core.State().Lineage(user)
		if err != nil {
			return Result{}, err
		}

		res, err := s.updateUser(ctx, lineage.Last, "revoked", func(state access.State, u *record.User) (bool, error) {
			// Start again if the user has rotated to another key since the lookup above.
			lineage, err := state.Lineage(user)
			if err != nil || lineage.Last != u.Key {
				return false, cmp.Or(err, errReplaced)
			}
			return markRevoked(state, u), nil
		})

		if errors.Is(err, errReplaced) {
			continue
		}
		if err != nil {
			return res, err
		}
		return s.revokeRelatedKeys(ctx, lineage, res)
	}
}

// errReplaced means that the key to revoke has been replaced meanwhile.
var errReplaced = errors.New("the key was replaced")

// revokeRelatedKeys revokes the remaining keys of a user after their newest key has been revoked, and merges the
// results into res. It revokes the new key of an unfinished rotation, so that the rotation cannot complete. It also
// revokes keys that were just replaced, because their revocation may not be confirmed yet.
func (s *Store) revokeRelatedKeys(ctx context.Context, lineage access.Lineage, res Result) (Result, error) {
	// Say in the summary if the revoked key (Last) isn't the one that the caller specified (Named), or if a newer key
	// stays valid (Kept).
	if lineage.Last != lineage.Named {
		res.Ended = lineage.Last
		res.What += fmt.Sprintf(", with the key %s that replaced %s", lineage.Last, lineage.Named)
	}
	if lineage.Kept != (bus.UserKey{}) {
		res.Kept = lineage.Kept
		res.What += fmt.Sprintf("; an admin gave them another key, %s, which is not revoked", lineage.Kept)
	}

	for _, k := range s.core.State().RelatedKeys(lineage) {
		keyResult, err := s.RevokeUser(ctx, k)
		res = res.merge(keyResult)
		if err != nil {
			return res, err
		}
	}
	return res, nil
}

// markRevoked sets u's status to revoked. It returns false if u was already revoked.
func markRevoked(state access.State, u *record.User) bool {
	if u.Status == bus.Revoked {
		return false
	}
	u.Status = bus.Revoked
	u.RevokedAt = timestampOf(state)
	u.Becomes = "" // cancels an unfinished rotation to this key

	// Keeping secrets during a suspension says nothing about keeping them for good.
	u.SecretsKeptAt, u.KeptSecrets = nil, nil
	return true
}

// checkSelfRotationLimit returns an error if user u has already replaced their own key maxSelfRotations times in a row
// within selfRotationWindow.
func checkSelfRotationLimit(state access.State, u record.User) error {
	rotations := 0
	windowStart := state.Now.Add(-selfRotationWindow)
	handle := u.Handle

	// Each key has a user record of its own. Step u back from key to key, and count the steps.
	for ok := true; ok && // the key's record exists
		access.IsSelfRotated(u) && // the user created this key themselves
		u.CreatedAt.After(windowStart) && // and did so recently
		rotations < maxSelfRotations; rotations++ {
		u, _, ok = state.User(*u.Rotates) // the key that this one replaced
	}

	if rotations < maxSelfRotations {
		return nil
	}
	return bus.E(bus.Conflict, "%s has replaced their key %d times within a day, the most a user may", handle, rotations).
		WithHint("an admin runs: unibusctl user rotate %s --sign-pub KEY", handle)
}
