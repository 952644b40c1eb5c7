package change_test

import (
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/impact"
	"unibus.internal/internal/control/record"
)

// describeUser returns what the API says about user k now.
func (r *run) describeUser(t *testing.T, k bus.UserKey) bus.UserAccess {
	t.Helper()
	state := r.cluster.State()
	u, _, ok := state.User(k)
	if !ok {
		return bus.UserAccess{}
	}
	a := access.UserAccess(state, u)
	a.Seen = access.SeenBy(state, k)
	var err error
	if a.Seen.Invites, err = r.cluster.Store.InvitesSeenBy(r.ctx, state, k); err != nil {
		t.Fatal(err)
	}
	return a
}

// predictEnds returns the IDs and names of what ConsequencesOf ends, when it is shown only the user, rooms and grants of state.
func predictEnds(before bus.UserAccess, state access.State, k bus.UserKey) (ends []string) {
	u, _, _ := state.User(k)
	after := access.UserAccess(state, u.WithLoginTokens(nil))
	if u.IsReclaimed() && k != before.User.SignPub { // a rebuilt host inherits nothing
		after.User.Status = bus.Revoked
	}
	ended := impact.ConsequencesOf(before, after, state.Now).Ended
	for _, t := range ended.Tokens {
		ends = append(ends, "token "+string(t.Ended)+" "+t.ID)
	}
	for _, h := range ended.Hooks {
		ends = append(ends, "read token "+string(h.Handle))
	}
	for _, i := range ended.Invites {
		ends = append(ends, "invite "+i.ID)
	}
	return ends
}

// findEnds returns the same as predictEnds, from the code that decides each use.
func findEnds(before bus.UserAccess, state access.State) (ends []string) {
	u, _, _ := state.User(before.User.SignPub)
	for _, t := range before.Tokens {
		stored, _ := u.LoginToken(t.ID)
		// The record also has the expiries of the model's next minute.
		if end := u.TokenEnd(stored, state.Now); t.Ended == "" && end != "" && end != bus.TokenExpired {
			ends = append(ends, "token "+string(end)+" "+t.ID)
		}
	}
	for _, h := range before.Seen.Hooks {
		if h.SeenThrough != "" {
			continue // a machine user's read token depends on that user's access, and is checked with that user
		}
		held, _ := access.HeldSince(state, u.Key, access.Right{Room: h.Room}, h.Secrets[0].MadeAt)
		if room, _, _ := state.Room(h.Room); h.Reads && !h.Stopped && (!held || room.Status != bus.RoomActive) {
			ends = append(ends, "read token "+string(h.Handle))
		}
	}
	for _, i := range before.Seen.Invites {
		if i.CreatedBy == u.Key.NKey() && change.AdminLostReason(state, i.CreatedBy, state.Now) != "" {
			ends = append(ends, "invite "+i.ID)
		}
	}
	return ends
}

// In the random steps of the access model, ConsequencesOf names exactly the tokens, read tokens and invites that stop working.
func TestConsequencesAgreeWithTheStore(t *testing.T) {
	if testing.Short() {
		t.Skip("exhaustive")
	}

	isFull := os.Getenv("UNIBUS_FULL") != ""
	seeds := uint64(15)
	if isFull {
		seeds = 1000
	}
	kinds := map[string]int{}
	for seed := range seeds {
		steps := newRun(t).explore(operations, rand.New(rand.NewPCG(seed, 1)))
		r := newRun(t)
		for _, s := range steps {
			now := r.cluster.State().Now
			var users []bus.UserAccess
			for _, k := range r.keys {
				a := r.describeUser(t, k)
				// A hook with two secrets works while either does.
				a.Seen.Hooks = slices.DeleteFunc(a.Seen.Hooks, func(h bus.HookInfo) bool { return len(h.Secrets) > 1 })
				users = append(users, a)
			}
			r.runStep(s)
			state := r.cluster.State()
			namesItsTarget := s.op.name == "revoke token" || s.op.name == "create token" // creating a token may drop one that has ended
			if state.Now.Sub(now) > time.Minute || namesItsTarget || s.op.name == "restore" {
				continue
			}
			state.Now = now
			for who, before := range users {
				got, want := predictEnds(before, state, r.keys[who]), findEnds(before, state)
				if !slices.Equal(got, want) {
					t.Fatalf("seed %d, %s: predicted %q, and %q ended, after\n  %s", seed, names[who], got, want, strings.Join(r.log, "\n  "))
				}
				for _, end := range want {
					kinds[end[:strings.LastIndex(end, " ")]]++
				}
			}
		}
	}
	t.Log(kinds)
	for _, kind := range []string{"token access interrupted", "token grant ended", "read token", "invite"} {
		if isFull && kinds[kind] == 0 {
			t.Errorf("no step has ended a %s", kind)
		}
	}
}

// Each way to end a machine's token is predicted, and taking the change back does not revive the token.
func TestEndedTokensStayEnded(t *testing.T) {
	patch := func(isMachine bool) func(*fleet, bus.UserKey) error {
		return func(f *fleet, k bus.UserKey) error {
			return errorOf(f.store.PatchUser(f.ctx, k, bus.UserPatch{Machine: &isMachine}))
		}
	}
	grant := func(f *fleet, k bus.UserKey) error {
		return errorOf(f.store.GrantAccount(f.ctx, "shop", k, bus.GrantChange{}))
	}
	rotate := func(f *fleet, k bus.UserKey) error {
		return errorOf(f.store.RotateUser(f.ctx, k, record.RandomPublicKey()))
	}
	for name, c := range map[string]struct {
		want     bus.TokenEnd
		do, undo func(*fleet, bus.UserKey) error
	}{
		"marked as a person": {bus.TokenNoMachine, patch(false), patch(true)},
		"rotated":            {bus.TokenInterrupted, rotate, grant},
		"reclaimed":          {bus.TokenInterrupted, func(f *fleet, _ bus.UserKey) error { return errorOf(f.join(strangerKey, "web-1")) }, grant},
		"revoked":            {bus.TokenInterrupted, func(f *fleet, k bus.UserKey) error { return errorOf(f.store.RevokeUser(f.ctx, k)) }, rotate},
		"account revoked": {
			bus.TokenGrantEnded, func(f *fleet, k bus.UserKey) error { return errorOf(f.store.RevokeAccount(f.ctx, "shop", k)) }, grant,
		},
		"suspended": {
			bus.TokenInterrupted,
			func(f *fleet, k bus.UserKey) error { return errorOf(f.store.SuspendUser(f.ctx, k)) },
			func(f *fleet, k bus.UserKey) error { return errorOf(f.store.ResumeUser(f.ctx, k)) },
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFleet(t, 1)
			host := f.addHost("web-1")
			f.must(grant(f, host))
			_, token := record.GenerateLoginToken()
			_, _, err := f.store.AddLoginToken(f.ctx, host, token, bus.NewLoginToken{Account: "shop"})
			f.must(err)
			before := f.describeUser(t, host)
			f.must(c.do(f, host))
			state := f.cluster.State()
			newest := state.Person(host).Key
			if got, want := predictEnds(before, state, newest), fmt.Sprintf("token %s %s", c.want, token.ID); !slices.Equal(got, []string{want}) {
				t.Errorf("predicted %q, want %q", got, want)
			}
			f.must(c.undo(f, newest))
			holder, _ := f.cluster.State().TokenHolder(token.ID)
			if stored, _ := holder.LoginToken(token.ID); holder.TokenEnd(stored, state.Now) == "" {
				t.Error("the token works again")
			}
		})
	}
}

// addAdmin makes the user who an admin.
func (f *fleet) addAdmin(who int) {
	f.t.Helper()
	f.must(errorOf(f.store.PatchUser(f.ctx, f.keys[who], bus.UserPatch{Role: new(bus.Admin)})))
}

// A machine's key counts as seen by the admin who registered it, under any of that admin's keys, until another admin replaces it.
func TestMachinesSeenByAnAdmin(t *testing.T) {
	const ann = 1
	f := newFleet(t, 1)
	f.addAdmin(ann)
	keys := map[bus.Handle]bus.UserKey{}
	for _, handle := range []bus.Handle{"kept", "replaced", "self-rotated", "revoked", "person"} {
		keys[handle] = record.RandomPublicKey()
		f.must(errorOf(f.storeFor(ann).AddUser(f.ctx, keys[handle], handle, bus.Member)))
		f.must(errorOf(f.store.PatchUser(f.ctx, keys[handle], bus.UserPatch{Machine: new(handle != "person")})))
	}
	rotate := func(by *change.Store, k bus.UserKey) bus.UserKey {
		next := record.RandomPublicKey()
		f.must(errorOf(by.RotateUser(f.ctx, k, next)))
		return next
	}
	rotate(f.storeFor(root), keys["replaced"])
	rotate(f.store.As(change.Caller{Name: keys["self-rotated"].NKey(), Key: keys["self-rotated"]}), keys["self-rotated"])
	f.must(errorOf(f.store.RevokeUser(f.ctx, keys["revoked"])))
	rotate(f.storeFor(ann), f.addHost("web-1"))
	newKey := rotate(f.storeFor(ann), f.keys[ann])
	for k, want := range map[bus.UserKey]string{newKey: "[kept self-rotated web-1]", f.keys[root]: "[replaced]", f.keys[2]: "[]"} {
		var got []bus.Handle
		for _, u := range f.describeUser(t, k).Seen.Keys {
			got = append(got, u.Handle)
		}
		if fmt.Sprint(got) != want {
			t.Errorf("%s has seen %s, want %s", f.cluster.State().NameOf(k), got, want)
		}
	}
}

// A take-over keeps the token of a reusable invite, so its creator still knows it. A renewal replaces the token.
func TestWhoKnowsTheTokenOfAnInvite(t *testing.T) {
	const ann, bob = 1, 2
	f := newFleet(t, 1)
	f.addAdmin(ann)
	f.addAdmin(bob)
	var got []bool
	look := func() { got = append(got, len(f.describeUser(t, f.keys[root]).Seen.Invites) == 1) }
	takeOver := func(who int) {
		_, _, err := f.storeFor(who).TakeOverInvite(f.ctx, f.invite.ID)
		f.must(err)
	}
	look()
	takeOver(ann)
	look()
	takeOver(bob)
	look()
	takeOver(root)
	f.must(errorOf(f.storeFor(ann).RenewInvite(f.ctx, f.invite.ID, bus.InviteRenewal{})))
	look()
	if want := []bool{true, true, true, false}; !slices.Equal(got, want) {
		t.Errorf("the creator counts as knowing it: %v, want %v", got, want)
	}
}
