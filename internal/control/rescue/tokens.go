package rescue

import (
	"context"
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/natsperm"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/control/transition"
	"unibus.internal/internal/natsd/stream"
)

// This file decides what happens to login tokens in a restore. A backup can't show that a token was revoked later, and
// the usual reason for revoking one is a leak. So each token is withheld: it is restored as ended, with
// bus.TokenRestored, unless the operator asks to revive it.

// TokenChoice selects the login tokens that should work again after a restore. The zero value selects none.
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
	Revived   bool           `json:"revived" doc:"True if the token works again."`
	// KnownTo is the user in RestoreOptions.Revoked who created the token, or may have the key of the machine user that
	// did. TokenChoice.All leaves such a token out. For a revived token, the caller may name any user who has left.
	KnownTo bus.Handle `json:"known_to,omitempty" doc:"Someone listed in --revoked who may still have the token, because they created it or may have the key of the machine user that did. For a revived token, this can be any user who has lost access."`
}

// WithholdTokens marks all workload logins in a user's record as ended, along with the login tokens that revive doesn't
// select. It returns the new record, and the tokens that were valid in r at now. A record that isn't a user's is
// returned unchanged.
func WithholdTokens(r stream.Record, revive TokenChoice, now time.Time) (stream.Record, []RestoredToken) {
	return withholdTokens(r, revive, nil, now)
}

// withholdTokens marks a user's workload logins and login tokens in the backup record r as ended, except for the tokens
// that revive selects. It returns the new record, and the tokens that were valid in r at now.
//
// revoked lists the users who have been revoked since the backup. They get no token back. A token that one of them may
// know is revived only if revive lists its ID, and not by revive.All.
func withholdTokens(r stream.Record, revive TokenChoice, revoked revokedPeople, now time.Time) (stream.Record, []RestoredToken) {
	r = endWorkloads(r)
	user, err := valueOrZero(access.DecodeUser(r))
	if err != nil || len(user.LoginTokens()) == 0 {
		return r, nil
	}

	_, isRevoked := revoked.find(func(p revokedPerson) bool { return p.HasKey(user.Key) })
	var validTokens []RestoredToken
	tokens := slices.Clone(user.LoginTokens())
	for i, token := range tokens {
		entry := RestoredToken{ID: token.ID, Name: token.Name, Handle: user.Handle, Account: token.Account, ExpiresAt: token.ExpiresAt}
		if user.TokenEnd(token, now) == "" && !isRevoked { // the token is valid
			knownTo, isKnown := revoked.whoKnowsToken(token)
			entry.KnownTo = knownTo
			entry.Revived = slices.Contains(revive.IDs, token.ID) || (revive.All && !isKnown)
			validTokens = append(validTokens, entry)
		}
		if token.Ended == "" && !entry.Revived {
			tokens[i].Ended = bus.TokenRestored
		}
	}

	r.Value, _ = json.Marshal(user.WithLoginTokens(tokens)) // can't fail for a value that was just decoded
	return r, validTokens
}

// differsOnlyInWithheldTokens reports whether two records of a user are equal, except that a restore has ended login
// tokens or workload logins in one of them.
func differsOnlyInWithheldTokens(a, b stream.Record) bool {
	userA, err1 := valueOrZero(access.DecodeUser(a))
	userB, err2 := valueOrZero(access.DecodeUser(b))
	hasLogins := len(userA.LoginTokens())+len(userA.WorkloadLogins()) > 0
	return err1 == nil && err2 == nil && hasLogins &&
		reflect.DeepEqual(withWorkloadsEnded(withAllRevived(userA)), withWorkloadsEnded(withAllRevived(userB)))
}

// withAllRevived returns u with all the login tokens that a restore has withheld made valid again.
func withAllRevived(u record.User) record.User {
	tokens := slices.Clone(u.LoginTokens())
	for i, t := range tokens {
		if t.Ended == bus.TokenRestored {
			tokens[i].Ended = ""
		}
	}
	return u.WithLoginTokens(tokens)
}

// planTokens decides what a restore does with the backup's login tokens. A token may have been revoked since the
// backup, so by default the restore withholds (disables) them all. The operator can select some to be revived, in opts.
//
// It lists the tokens in p.tokens, for the report. It returns a bus.NotFound error if opts selects a token that can't
// be revived.
func (p *restorePlan) planTokens(snap *Snapshot, live recordSet, opts RestoreOptions) error {
	users := snap.Users()
	revoked := findRevokedPeople(users, opts.Revoked)

	for _, saved := range snap.Part(PartUsers).Records {
		if planned, isWritten := p.writes[PartUsers][saved.Key]; isWritten {
			// This restore writes the user. Replace the planned record with one in which the tokens are withheld.
			var validTokens []RestoredToken
			p.writes[PartUsers][saved.Key], validTokens = withholdTokens(planned, opts.ReviveTokens, revoked, p.now)
			p.tokens = append(p.tokens, validTokens...)
		} else if liveRecord, exists := live[PartUsers][saved.Key]; exists {
			// The cluster keeps its own record of the user, in which an earlier restore may have withheld tokens. So
			// the modified record isn't needed here, only the list of tokens that are valid in the backup.
			_, validTokens := withholdTokens(saved, opts.ReviveTokens, revoked, p.now)
			p.planWithheldTokens(saved, liveRecord, validTokens, opts.ReviveTokens)
		}
	}

	// Every token that the operator named must have been found.
	for _, id := range opts.ReviveTokens.IDs {
		if !slices.ContainsFunc(p.tokens, func(t RestoredToken) bool { return t.ID == id }) {
			return bus.E(bus.NotFound, "login token %.16s is not in the backup, or has ended there or here", id).
				WithHint("to list the tokens that can be restored, run the command again with --dry-run and without that token")
		}
	}
	return nil
}

// revival identifies a withheld login token that should work again.
type revival struct {
	user bus.UserKey
	id   string
}

// planWithheldTokens lets a repeated restore revive login tokens that an earlier restore has withheld (disabled). It
// handles one user, who has savedRecord in the backup and liveRecord in the cluster.
//
// savedTokens are the user's valid tokens in the backup. Their Revived field says whether the operator has selected
// them. Each token that could be revived is added to the report (p.tokens), and the selected ones also to p.toRevive.
func (p *restorePlan) planWithheldTokens(savedRecord, liveRecord stream.Record, savedTokens []RestoredToken, revive TokenChoice) {
	saved, savedErr := valueOrZero(access.DecodeUser(savedRecord))
	live, liveErr := valueOrZero(access.DecodeUser(liveRecord))
	if savedErr != nil || liveErr != nil {
		return
	}

	for _, savedToken := range savedTokens {
		// Look up the token in the cluster. If it is withheld, remove that mark from this local copy, so that TokenEnd
		// below reports only other reasons why it wouldn't work.
		liveToken, exists := live.LoginToken(savedToken.ID)
		isWithheld := liveToken.Ended == bus.TokenRestored
		if isWithheld {
			liveToken.Ended = ""
		}

		savedGrant, _ := saved.GrantFor(savedToken.Account, p.now)
		liveGrant, _ := live.GrantFor(savedToken.Account, p.now)

		switch {
		case !exists || live.TokenEnd(liveToken, p.now) != "": // gone, expired or ended for another reason
		case !isWithheld && slices.Contains(revive.IDs, savedToken.ID): // it works already, but list it because the operator named it
			p.tokens = append(p.tokens, savedToken)
		// A withheld token can be revived only if the user still has the same grant for its account. If that grant has
		// ended since the backup, the token has ended with it, even though its record says only "withheld".
		case isWithheld && savedGrant.GrantedAt.Equal(liveGrant.GrantedAt):
			p.tokens = append(p.tokens, savedToken)
			if savedToken.Revived {
				p.toRevive = append(p.toRevive, revival{live.Key, savedToken.ID})
			}
		}
	}
}

// reviveTokens makes withheld login tokens work again.
func reviveTokens(ctx context.Context, store *change.Store, tokens []revival) error {
	for _, r := range tokens {
		if err := change.ReviveLoginToken(ctx, store, r.user, r.id); err != nil {
			return fmt.Errorf("revive login token %s: %w", r.id, err)
		}
	}
	return nil
}

// reportWiderLogins reports the account grants, workload logins and login tokens of a user that allow more in the
// cluster (live) than in the snapshot (saved).
func reportWiderLogins(saved, live record.User, now time.Time, report reportFunc) {
	name := live.Handle
	for _, liveGrant := range live.ValidGrants(now) {
		revoke := bus.Command("unibusctl account revoke %s %s", liveGrant.Account, name)
		switch savedGrant, wasGranted := saved.GrantFor(liveGrant.Account, now); {
		case !wasGranted:
			report(revoke, "%s has account %s here, and not in the backup", name, liveGrant.Account)
		case liveGrant.Owner && !savedGrant.Owner:
			report(revoke, "%s is an owner of account %s here, and not in the backup (%s)", name, liveGrant.Account, savedGrant.AccountRights)
		case !natsperm.Includes(savedGrant.AccountRights, liveGrant.AccountRights):
			report(revoke, "%s may do more in account %s here than in the backup (%s)", name, liveGrant.Account, savedGrant.AccountRights)
		case expiresEarlier(savedGrant.ExpiresAt, liveGrant.ExpiresAt):
			report(revoke, "%s has account %s until %s in the backup, and longer here", name, liveGrant.Account, formatTime(savedGrant.ExpiresAt))
		case savedGrant.IsByGroup() && !liveGrant.IsByGroup():
			report(revoke, "%s keeps account %s here, which ends with a group in the backup", name, liveGrant.Account)
		case !savedGrant.MaxConnections.Includes(liveGrant.MaxConnections):
			report(bus.Command("unibusctl account grant %s %s --max-connections %d", liveGrant.Account, name, int(savedGrant.MaxConnections)),
				"%s may open more connections to account %s here than in the backup (%s)", name, liveGrant.Account, savedGrant.MaxConnections)
		case transition.CompareGrants(saved, live, liveGrant.Account, now).Widens:
			report(revoke, "%s has more in account %s here than in the backup once a grant has expired", name, liveGrant.Account)
		}
	}

	reportWiderWorkloads(saved, live, now, report)

	for _, liveToken := range live.LoginTokens() {
		savedToken, existed := saved.LoginToken(liveToken.ID)
		if live.TokenEnd(liveToken, now) == "" && (!existed || saved.TokenEnd(savedToken, now) != "") {
			report(bus.Command("unibusctl token revoke %s", liveToken.ID), "login token %s of %s works here, and not in the backup", liveToken.ID, name)
		}
	}
}
