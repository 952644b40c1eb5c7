package rescue

import (
	"context"
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/change"
	"unibus.internal/bus/internal/transition"
	"unibus.internal/bus/stream"
)

// This file decides what becomes of login tokens in a restore. A backup cannot show that a token was revoked later, and the usual
// reason for that is a leak. So each token is restored as ended, with bus.TokenRestored, unless the operator asks for it.

// TokenChoice names the login tokens that shall work again. The zero value names none.
type TokenChoice struct {
	All bool
	IDs []string
}

// RestoredToken describes a login token that works in a snapshot, and that a restore brings into the cluster.
type RestoredToken struct {
	ID        string         `json:"id"`
	Name      string         `json:"name,omitempty"`
	Handle    bus.Handle     `json:"handle"`
	Account   bus.AppAccount `json:"app_account,omitempty"`
	ExpiresAt *time.Time     `json:"expires_at"`
	Revived   bool           `json:"revived"`
	// KnownTo is the user in RestoreOptions.Revoked who created the token, or may have the key of the machine that did.
	// TokenChoice.All leaves such a token out.
	KnownTo bus.Handle `json:"known_to,omitempty"`
}

// WithholdTokens ends all workload logins in a user's record, and the login tokens that revive does not name. It returns the new
// record, and the tokens that worked in r at now. A record that is not a user's is returned unchanged.
func WithholdTokens(r stream.Record, revive TokenChoice, now time.Time) (stream.Record, []RestoredToken) {
	return withholdTokens(r, revive, nil, now)
}

func withholdTokens(r stream.Record, revive TokenChoice, revoked revokedPeople, now time.Time) (stream.Record, []RestoredToken) {
	r = endWorkloads(r)
	u, err := valueOrZero(access.DecodeUser(r))
	if err != nil || len(u.LoginTokens()) == 0 {
		return r, nil
	}
	_, isRevoked := revoked.find(func(p revokedPerson) bool { return p.HasKey(u.Key) })
	var listed []RestoredToken
	tokens := slices.Clone(u.LoginTokens())
	for i, t := range tokens {
		back := RestoredToken{ID: t.ID, Name: t.Name, Handle: u.Handle, Account: t.Account, ExpiresAt: t.ExpiresAt}
		if u.TokenEnd(t, now) == "" && !isRevoked {
			knownTo, isKnown := revoked.whoKnowsToken(t)
			back.KnownTo = knownTo
			back.Revived = slices.Contains(revive.IDs, t.ID) || (revive.All && !isKnown)
			listed = append(listed, back)
		}
		if t.Ended == "" && !back.Revived {
			tokens[i].Ended = bus.TokenRestored
		}
	}
	r.Value, _ = json.Marshal(u.WithLoginTokens(tokens)) // what was decoded can be encoded
	return r, listed
}

// differsOnlyInWithheldTokens reports whether two records of a user are equal, except that a restore has withheld tokens in one.
func differsOnlyInWithheldTokens(a, b stream.Record) bool {
	x, err1 := valueOrZero(access.DecodeUser(a))
	y, err2 := valueOrZero(access.DecodeUser(b))
	hasLogins := len(x.LoginTokens())+len(x.WorkloadLogins()) > 0
	return err1 == nil && err2 == nil && hasLogins &&
		reflect.DeepEqual(withoutLiveWorkloads(withAllRevived(x)), withoutLiveWorkloads(withAllRevived(y)))
}

func withAllRevived(u bus.User) bus.User {
	tokens := slices.Clone(u.LoginTokens())
	for i, t := range tokens {
		if t.Ended == bus.TokenRestored {
			tokens[i].Ended = ""
		}
	}
	return u.WithLoginTokens(tokens)
}

// planTokens ends the tokens in the user records that the plan writes. For users who exist, it finds the tokens that an earlier
// restore has withheld. It returns a bus.NotFound error if o names a token that it cannot revive.
func (p *restorePlan) planTokens(snap *Snapshot, live recordSet, o RestoreOptions) error {
	users := snap.Users()
	revoked := findRevokedPeople(users, o.Revoked)
	for _, saved := range snap.Part(PartUsers).Records {
		if planned, isWritten := p.writes[PartUsers][saved.Key]; isWritten {
			var tokens []RestoredToken
			p.writes[PartUsers][saved.Key], tokens = withholdTokens(planned, o.ReviveTokens, revoked, p.now)
			p.tokens = append(p.tokens, tokens...)
		} else if here, exists := live[PartUsers][saved.Key]; exists {
			_, tokens := withholdTokens(saved, o.ReviveTokens, revoked, p.now)
			p.planWithheldTokens(saved, here, tokens, o.ReviveTokens)
		}
	}
	for _, id := range o.ReviveTokens.IDs {
		if !slices.ContainsFunc(p.tokens, func(t RestoredToken) bool { return t.ID == id }) {
			return bus.E(bus.NotFound, "login token %.16s is not in the backup, or has ended there or here", id).
				WithHint("to list the tokens that can be restored, run the command again with --dry-run and without that token")
		}
	}
	return nil
}

// revival is a withheld token that shall work again.
type revival struct {
	user bus.UserKey
	id   string
}

func (p *restorePlan) planWithheldTokens(savedRecord, liveRecord stream.Record, tokens []RestoredToken, revive TokenChoice) {
	saved, err1 := valueOrZero(access.DecodeUser(savedRecord))
	live, err2 := valueOrZero(access.DecodeUser(liveRecord))
	if err1 != nil || err2 != nil {
		return
	}
	for _, t := range tokens {
		here, exists := live.LoginToken(t.ID)
		isWithheld := here.Ended == bus.TokenRestored
		if isWithheld {
			here.Ended = ""
		}
		// If the grant has ended since the snapshot, its tokens have ended with it. A withheld token does not show
		// that, so compare the grants.
		savedGrant, _ := saved.GrantFor(t.Account, p.now)
		liveGrant, _ := live.GrantFor(t.Account, p.now)
		switch {
		case !exists || live.TokenEnd(here, p.now) != "":
		case !isWithheld && slices.Contains(revive.IDs, t.ID): // it works already
			p.tokens = append(p.tokens, t)
		case isWithheld && savedGrant.GrantedAt.Equal(liveGrant.GrantedAt):
			p.tokens = append(p.tokens, t)
			if t.Revived {
				p.toRevive = append(p.toRevive, revival{live.Key, t.ID})
			}
		}
	}
}

func reviveTokens(ctx context.Context, store *change.Store, tokens []revival) error {
	for _, r := range tokens {
		if err := change.ReviveLoginToken(ctx, store, r.user, r.id); err != nil {
			return fmt.Errorf("revive login token %s: %w", r.id, err)
		}
	}
	return nil
}

// reportWiderLogins reports the grants and login tokens of a user that allow more in the cluster than in the snapshot.
func reportWiderLogins(saved, live bus.User, now time.Time, add reportFunc) {
	name := live.Handle
	for _, here := range live.ValidGrants(now) {
		revoke := bus.Command("unibusctl account revoke %s %s", here.Account, name)
		switch was, wasGranted := saved.GrantFor(here.Account, now); {
		case !wasGranted:
			add(revoke, "%s has account %s here, and not in the backup", name, here.Account)
		case !was.Includes(here.AccountRights):
			add(revoke, "%s may do more in account %s here than in the backup (%s)", name, here.Account, was.AccountRights)
		case endsEarlier(was.ExpiresAt, here.ExpiresAt):
			add(revoke, "%s has account %s until %s in the backup, and longer here", name, here.Account, formatTime(was.ExpiresAt))
		case was.IsByGroup() && !here.IsByGroup():
			add(revoke, "%s keeps account %s here, which ends with a group in the backup", name, here.Account)
		case !was.MaxConnections.Includes(here.MaxConnections):
			add(bus.Command("unibusctl account grant %s %s --max-connections %d", here.Account, name, int(was.MaxConnections)),
				"%s may open more connections to account %s here than in the backup (%s)", name, here.Account, was.MaxConnections)
		case transition.CompareGrants(saved, live, here.Account, now).Widens:
			add(revoke, "%s has more in account %s here than in the backup once a grant has expired", name, here.Account)
		}
	}
	reportWiderWorkloads(saved, live, now, add)
	for _, here := range live.LoginTokens() {
		was, existed := saved.LoginToken(here.ID)
		if live.TokenEnd(here, now) == "" && (!existed || saved.TokenEnd(was, now) != "") {
			add(bus.Command("unibusctl token revoke %s", here.ID), "login token %s of %s works here, and not in the backup", here.ID, name)
		}
	}
}
