package change_test

import (
	"encoding/json"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/natsd/stream"
)

// beginFetch starts a download of the issuer prod's keys, which will return keys.
func (s *workloadSite) beginFetch(keys ...bus.IssuerKey) change.FetchedKeys {
	state := s.cluster.State()
	issuer, _ := state.Issuer("prod")
	return change.FetchedKeys{Issuer: issuer, Revision: state.IssuerRevision("prod"), Keys: keys}
}

var (
	leakedKey   = bus.IssuerKey{ID: "a", Public: []byte("leaked")}
	replacedKey = bus.IssuerKey{ID: "a", Public: []byte("replaced")}
	secondKey   = bus.IssuerKey{ID: "b", Public: []byte("second")}
)

// A download that began before another one has finished can't bring back a key that the other found withdrawn.
func TestSlowFetchRevivesNoKey(t *testing.T) {
	s := newWorkloadSite(t)
	s.must(s.cluster.Store.StoreFetchedKeys(t.Context(), s.beginFetch(secondKey)))

	slow, agreeing := s.beginFetch(leakedKey, secondKey), s.beginFetch(secondKey)
	s.must(s.cluster.Store.StoreFetchedKeys(t.Context(), s.beginFetch(secondKey)))
	s.wantError("modified while its keys were being fetched")(s.cluster.Store.StoreFetchedKeys(t.Context(), slow))
	s.must(s.cluster.Store.StoreFetchedKeys(t.Context(), agreeing))
}

// A connection ends exactly when the key that signed its token is withdrawn, even if a new key has the same ID.
func TestSessionEndsWithItsKey(t *testing.T) {
	s := newWorkloadSite(t)
	s.must(s.cluster.Store.StoreFetchedKeys(t.Context(), s.beginFetch(leakedKey, secondKey)))
	before := s.cluster.State()
	current, _ := before.Access(s.machine)
	logIn := func(state access.State, key bus.IssuerKey) access.Session {
		workload := access.WorkloadSession{
			ID: current.User.WorkloadLogins()[0].ID, IssuedAt: startTime.Unix(), Seconds: 60, Instance: "pod shop/a:b",
			Signer: state.SignerOf("prod", key),
		}
		scoped, _ := current.ForLogin(access.Login{Account: shop, Workload: workload}, state.Now)
		tags, _ := json.Marshal(scoped.Tags())
		session := access.ReadSession(tags, state.Now, false /* isSuspended */)
		if session.Login.Workload != workload {
			t.Errorf("the tags %s are read as %+v", tags, session.Login.Workload)
		}
		return session
	}

	s.must(s.cluster.Store.StoreFetchedKeys(t.Context(), s.beginFetch(replacedKey, secondKey)))
	after := s.cluster.State()
	stuck, upgrading := before, before
	stuck.Now = before.Now.Add(time.Minute)
	upgrading.Level = stream.Level12

	for name, c := range map[string]struct {
		session  access.Session
		judge    access.State
		isClosed bool
	}{
		"a trusted key":           {logIn(before, leakedKey), before, false},
		"a withdrawn key":         {logIn(before, leakedKey), after, true},
		"a key that stays":        {logIn(before, secondKey), after, false},
		"a key on its way":        {logIn(after, replacedKey), before, false},
		"a key that never came":   {logIn(after, replacedKey), stuck, true},
		"a login before level 13": {logIn(upgrading, leakedKey), after, false},
	} {
		if got := c.judge.Exceeds(c.session, current); got != c.isClosed {
			t.Errorf("%s: closed: %t", name, got)
		}
	}
}
