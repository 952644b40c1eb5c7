package connevents

import (
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/account/connreport"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
)

// Scope says which events a reader may see. The zero value sees none.
type Scope struct {
	IsAll    bool             // an admin or auditor
	OwnKeys  []string         // the reader's current and former nkeys
	Accounts []bus.AppAccount // where the reader has full or read-only access
}

// project returns e as the reader may see it. isVisible is false if they may not see it at all.
func (s Scope) project(state access.State, e event) (_ event, isVisible bool) {
	isViewer := slices.Contains(s.Accounts, e.Account)
	if !isViewer { // a subject can contain a bucket's key, which not even an admin may read without a grant
		e.Subject = ""
	}

	switch {
	case s.IsAll, slices.Contains(s.OwnKeys, e.User):
		return e, true
	case !isViewer:
		return event{}, false
	}

	// The rest is for a viewer of the account, who must learn nothing about what the user does elsewhere.
	e.LastLogin = e.lastLoginHere
	u := userOf(state, e)
	if !access.HasOrHadGrant(u, e.Account) {
		if e.Unverified { // anybody can claim to be somebody else
			return event{}, false
		}

		// The recorded reason may describe the user, as "suspended" does.
		e.Login = connreport.Login{User: e.User, Account: e.Account, Reason: "no_grant"}
		e.Detail = ""
		e.isOfOutsider = true
	}
	if token, _ := u.LoginToken(e.Token); token.Account != e.Account {
		e.Token = ""
	}
	return e, true
}

// userOf returns the record of e's user, or the zero value if there is none.
func userOf(state access.State, e event) record.User {
	key, err := bus.ParseUserKey(e.User)
	if err != nil {
		return record.User{}
	}
	u, _, _ := state.User(key)
	return u
}

// findVisible returns the events that scope sees and that match, as scope sees them, newest first. It also returns the
// time since which events are known.
func (t *Tracker) findVisible(state access.State, scope Scope, match func(event) bool) (visible []event, knownSince time.Time) {
	// Looking up a user takes too long to do under the log's lock, so first make a rough selection.
	candidates, knownSince := t.events.find(t.cfg.Now(), func(e event) bool {
		return scope.IsAll || slices.Contains(scope.Accounts, e.Account) || slices.Contains(scope.OwnKeys, e.User)
	})

	// Events that differ only in what the reader may not see become one. The newest comes first, and has the details.
	indexByKey := map[eventKey]int{}
	denied := t.findDeniedPublishers()
	for _, candidate := range candidates {
		candidate = denied.correct(candidate)
		e, isVisible := scope.project(state, candidate)
		if !isVisible || !match(e) {
			continue
		}

		i, isListed := indexByKey[e.key()]
		if !isListed {
			indexByKey[e.key()] = len(visible)
			visible = append(visible, e)
			continue
		}
		visible[i].Count += e.Count
		if e.First.Before(visible[i].First) {
			visible[i].First = e.First
		}
	}
	return visible, knownSince
}
