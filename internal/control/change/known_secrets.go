package change

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/impact"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
)

// This file decides which working secrets are known to people who have lost access, and stores an admin's decision to
// keep them. Suspended and expired users count, because that is how access files and single sign-on remove people.

// DepartedUsers returns the users without access who may still know a working credential, sorted by username.
func DepartedUsers(state access.State) []bus.DepartedUser {
	departed := []bus.DepartedUser{}
	var index *access.SeenIndex // built only if somebody has left
	for u := range access.UsersWith(state, access.MayBeInactive) {
		if !hasDeparted(u.User, state.Now) {
			continue
		}
		if index == nil {
			index = access.NewSeenIndex(state)
		}

		seen := credentialsSeenBy(state, index, u.Key)
		if isEmpty(seen) { // true of most users, and much cheaper to find out than the rest
			continue
		}
		if d := describeDeparted(state, u.User, seen); !isEmpty(d.Left) {
			departed = append(departed, d)
		}
	}

	slices.SortFunc(departed, func(a, b bus.DepartedUser) int { return cmp.Compare(a.User.Handle, b.User.Handle) })
	return departed
}

// Departed returns what the person who has or had key k may still know. ok is false if that person has access.
func Departed(state access.State, k bus.UserKey) (d bus.DepartedUser, ok bool) {
	u := state.Person(k).User
	if !hasDeparted(u, state.Now) {
		return d, false
	}
	return describeDeparted(state, u, credentialsSeenBy(state, access.NewSeenIndex(state), u.Key)), true
}

// hasDeparted reports whether u is the newest record of a user who has no access.
func hasDeparted(u record.User, now time.Time) bool {
	isNewestRecord := u.Handle != "" && u.RotatedTo == nil && u.Becomes == ""
	return isNewestRecord && !u.Kind().IsHook() && !u.ActiveAt(now)
}

// departureTime returns when u, who has no access, lost it. It is nil if the record is too old to say.
func departureTime(u record.User) *time.Time {
	switch u.Status {
	case bus.Revoked:
		return u.RevokedAt
	case bus.Suspended:
		return u.InterruptedAt
	default:
		return u.ExpiresAt
	}
}

func isEmpty(c bus.Credentials) bool {
	return record.CountSecrets(c)+len(c.Workloads)+len(c.Issuers)+len(c.UnmarkedUsers) == 0
}

// credentialsSeenBy returns the working credentials that user k, who has no access, has created or seen.
func credentialsSeenBy(state access.State, index *access.SeenIndex, k bus.UserKey) bus.Credentials {
	seen := index.SeenBy(k)
	seen.Invites = usableInvites(reusableInvitesSeenBy(state, k), state.Now) // the user's other invites ended with their access
	return seen
}

func describeDeparted(state access.State, u record.User, seen bus.Credentials) bus.DepartedUser {
	before := access.UserAccess(state, u)
	before.Seen = seen

	after := before
	after.User.Status = bus.Revoked
	left := impact.ConsequencesOf(before, after, state.Now).Left

	return bus.DepartedUser{User: before.User, Left: left, Undecided: undecidedSecrets(u, left)}
}

// undecidedSecrets returns the secrets in left that no admin has kept since u lost access.
func undecidedSecrets(u record.User, left bus.Credentials) bus.Credentials {
	kept := keptSecrets(u)
	return selectSecrets(left, func(id string) bool { return !kept[id] })
}

// keptSecrets returns the IDs of the secrets that an admin has kept since u lost access. A decision from an earlier
// absence, such as a suspension during a holiday, doesn't count.
func keptSecrets(u record.User) map[string]bool {
	since := departureTime(u)
	if u.KeptSecrets == nil || u.SecretsKeptAt == nil || (since != nil && u.SecretsKeptAt.Before(*since)) {
		return nil
	}

	kept := map[string]bool{}
	for _, id := range *u.KeptSecrets {
		kept[id] = true
	}
	return kept
}

// selectSecrets returns the secrets in c for whose ID isSelected returns true. The IDs are those of record.User.KeptSecrets.
func selectSecrets(c bus.Credentials, isSelected func(id string) bool) bus.Credentials {
	return bus.Credentials{
		Keys:    selectByID(c.Keys, func(u bus.UserInfo) string { return "key " + u.NKey }, isSelected),
		Tokens:  selectByID(c.Tokens, func(t bus.LoginTokenInfo) string { return "token " + t.ID }, isSelected),
		Hooks:   selectByID(c.Hooks, func(h bus.HookInfo) string { return "hook " + h.NKey }, isSelected),
		Invites: selectByID(c.Invites, func(i bus.InviteInfo) string { return "invite " + i.ID }, isSelected),
	}
}

func selectByID[T any](secrets []T, nameOf func(T) string, isSelected func(id string) bool) (selected []T) {
	for _, secret := range secrets {
		// A short hash lets one record list the thousands of machines that an admin may have added.
		sum := sha256.Sum256([]byte(nameOf(secret)))
		if isSelected(hex.EncodeToString(sum[:8])) {
			selected = append(selected, secret)
		}
	}
	return selected
}

// KeepSecrets stores the decision to leave in use the secrets that user k, who has no access, knows now. They are no
// longer reported as undecided, until the user regains access or is revoked. It needs stream.Level13.
func (s *Store) KeepSecrets(ctx context.Context, k bus.UserKey) (Result, error) {
	return s.withRetry(ctx, k.Hex(), func(a *Attempt) (Result, error) {
		state, cond := a.beginUserWrite(ctx)
		oldUser, _, ok := state.User(k)
		if !ok {
			return Result{}, state.UserNotFoundError(k)
		}
		if err := checkMayKeepSecrets(state, oldUser); err != nil {
			return Result{}, err
		}

		departed := describeDeparted(state, oldUser, credentialsSeenBy(state, access.NewSeenIndex(state), oldUser.Key))
		ids := []string{}
		selectSecrets(departed.Left, func(id string) bool { ids = append(ids, id); return false })

		newUser := oldUser
		isDecided := record.CountSecrets(departed.Undecided) == 0
		if !isDecided {
			newUser.KeptSecrets = &ids
			newUser.SecretsKeptAt = timestampOf(state)
			if since := departureTime(oldUser); since != nil && since.After(*newUser.SecretsKeptAt) { // another node's clock is ahead
				newUser.SecretsKeptAt = since
			}
		}

		res, err := a.writeAndConfirm(ctx, k.Hex(), newUser, cond)
		res.Already = isDecided
		res.What = fmt.Sprintf("kept %s that %s knows", countOf(len(ids), "secret"), oldUser.Handle)
		if isDecided {
			res.What = fmt.Sprintf("already_so: %s knows no working secret that hasn't been kept", oldUser.Handle)
		}
		return res, retryOnConflict(err)
	})
}

func checkMayKeepSecrets(state access.State, u record.User) error {
	if !hasDeparted(u, state.Now) {
		return bus.E(bus.Conflict, "can't keep the secrets that %s knows, because that user isn't revoked, suspended or expired", u.Handle).
			WithHint("unibusctl user show %s", u.Handle)
	}
	if state.Level < stream.Level13 {
		return bus.E(bus.Conflict, "the cluster can't store the decision to keep secrets until its upgrade is finished").
			WithReason(bus.ReasonKeepNeedsUpgrade).WithHint("unibusctl cluster rollout finish")
	}
	return nil
}

// EndOldHookSecrets ends the secrets that renewals of a webhook have replaced, before their overlap is over. The newest
// secret keeps working.
func (s *Store) EndOldHookSecrets(ctx context.Context, id bus.RoomID, name bus.HookName) (Result, error) {
	key, err := s.core.findHook(ctx, id, name)
	if err != nil {
		return Result{}, err
	}

	return s.updateHook(ctx, key, func(_ access.State, u *record.User) (string, error) {
		hook := *u.Hook
		hook.Secrets = hook.Secrets[:min(len(hook.Secrets), 1)]
		u.Hook = &hook
		return "ended the old secrets of", nil
	})
}
