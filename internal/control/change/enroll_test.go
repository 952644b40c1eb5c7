package change_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
)

// fleet is a cluster in memory with a reusable invite into the room ops.
type fleet struct {
	*run
	t      *testing.T
	store  *change.Store
	invite bus.InviteCreated
}

var hostTopics = &bus.TopicPermissions{Subscribe: []string{"cmd.{handle}.>"}, Publish: []string{"status.{handle}.>"}}

func newHostInvite(uses int) bus.NewInvite {
	return bus.NewInvite{
		Role: bus.Member, Rooms: []bus.InvitedRoom{{Room: "ops", Role: bus.Writer, Topics: hostTopics}},
		Reusable: &bus.InviteReuse{MaxUses: uses, Handles: "web-*", ReclaimAfter: 600},
	}
}

func newFleet(t *testing.T, uses int) *fleet {
	f := &fleet{run: newRun(t), t: t}
	f.store = f.cluster.Store
	var err error
	f.invite, err = f.storeFor(root).CreateInvite(f.ctx, newHostInvite(uses))
	f.must(err)
	return f
}

func (f *fleet) must(err error) {
	f.t.Helper()
	if err != nil {
		f.t.Fatal(err)
	}
}

func (f *fleet) planJoin(k bus.UserKey, handle bus.Handle) *change.EnrollmentPlan {
	f.t.Helper()
	p, err := f.store.PlanEnrollment(f.ctx, f.invite.Token, k, handle, absence(true))
	f.must(err)
	return p
}

func (f *fleet) join(k bus.UserKey, handle bus.Handle) (change.Result, error) {
	p, err := f.store.PlanEnrollment(f.ctx, f.invite.Token, k, handle, absence(true))
	if err != nil {
		return change.Result{}, err
	}
	return f.store.Enroll(f.ctx, p)
}

func (f *fleet) addHost(handle bus.Handle) bus.UserKey {
	f.t.Helper()
	k := record.RandomPublicKey()
	f.must(errorOf(f.join(k, handle)))
	return k
}

func (f *fleet) isActive(k bus.UserKey) bool {
	u, _, _ := f.cluster.State().User(k)
	return u.ActiveAt(f.cluster.State().Now)
}

func wantRefusal(t *testing.T, err error, code bus.Code, words string) {
	t.Helper()
	if bus.CodeOf(err) != code || !strings.Contains(err.Error(), words) {
		t.Errorf("got %s: %v; want %s: %s", bus.CodeOf(err), err, code, words)
	}
}

// A reusable invite gives no admin role, no ownership and no encrypted room, and needs level 8.
func TestReusableInviteGrantsNoPower(t *testing.T) {
	f := newFleet(t, 1)
	f.must(errorOf(f.store.CreateRoom(f.ctx, "vault", f.keys[root], bus.RoomOptions{Encrypted: true})))
	for words, edit := range map[string]func(*bus.NewInvite){
		"with the member role": func(i *bus.NewInvite) { i.Role = bus.Admin },
		"cannot make owners":   func(i *bus.NewInvite) { i.Rooms = []bus.InvitedRoom{{Room: "ops", Role: bus.Owner}} },
		"vault is encrypted":   func(i *bus.NewInvite) { i.Rooms = []bus.InvitedRoom{{Room: "vault", Role: bus.Reader}} },
		"a single username":    func(i *bus.NewInvite) { i.Handle = "web-1" },
		"1m to 365d":           func(i *bus.NewInvite) { i.TTL = 366 * 24 * time.Hour },
		"uses, not 0":          func(i *bus.NewInvite) { i.Reusable.MaxUses = 0 },
		`pattern "*"`:          func(i *bus.NewInvite) { i.Reusable.Handles = "*" },
		`pattern "web"`:        func(i *bus.NewInvite) { i.Reusable.Handles = "web" },
		"reserved for unibus":  func(i *bus.NewInvite) { i.Reusable.Handles = "hook-*" },
		"10s to 365d":          func(i *bus.NewInvite) { i.Reusable.ReclaimAfter = -1 },
		"not be longer than":   func(i *bus.NewInvite) { i.Reusable.ExpireAbsent = 60 },
	} {
		i := newHostInvite(1)
		edit(&i)
		if _, err := f.store.CreateInvite(f.ctx, i); err == nil || !strings.Contains(err.Error(), words) {
			t.Errorf("%s: %v", words, err)
		}
	}
}

// Of two hosts that were both told that a use is left, only one gets it.
func TestLastUseGoesToOneHost(t *testing.T) {
	f := newFleet(t, 1)
	first := f.planJoin(record.RandomPublicKey(), "web-1")
	second := f.planJoin(record.RandomPublicKey(), "web-2")
	f.must(errorOf(f.store.Enroll(f.ctx, first)))
	wantRefusal(t, errorOf(f.store.Enroll(f.ctx, second)), bus.Conflict, "used up")
}

// A host that never returns from an interrupted join has taken a use only if it is a user.
func TestAbandonedJoinLosesNoUse(t *testing.T) {
	for failIn, want := range map[int]int{1: 0, 2: 0, 3: 1} { // the handle, the user, the membership
		f, k := newFleet(t, 1), record.RandomPublicKey()
		f.cluster.FailIn = failIn
		wantRefusal(t, errorOf(f.join(k, "web-1")), bus.Unavailable, "")
		if uses := access.InviteUses(f.cluster.State(), f.invite.ID); uses != want || f.isActive(k) != (want == 1) {
			t.Errorf("write %d failed: %d uses, active: %t", failIn, uses, f.isActive(k))
		}
		if want == 0 {
			f.addHost("web-1")
		}
	}
}

// A join that was checked before a withdrawal writes nothing after it.
func TestWithdrawalStopsPlannedJoins(t *testing.T) {
	f, k := newFleet(t, 5), record.RandomPublicKey()
	planned := f.planJoin(k, "web-1")
	_, _, err := f.store.WithdrawInvite(f.ctx, f.invite.ID)
	f.must(err)
	wantRefusal(t, errorOf(f.store.Enroll(f.ctx, planned)), bus.Unauthenticated, "withdrawn")
	if f.isActive(k) {
		t.Error("the host is in")
	}
}

// A host gets the invite's topics and a handle of the pattern. Repeating its join later writes nothing, even after a withdrawal.
func TestRepeatedJoinChangesNothing(t *testing.T) {
	f := newFleet(t, 1)
	wantRefusal(t, errorOf(f.join(record.RandomPublicKey(), "db-1")), bus.Invalid, "match web-*")
	if p, err := f.store.PlanEnrollment(f.ctx, f.invite.Token[:21]+strings.Repeat("a", 32), strangerKey, "", nil); p != nil || err != nil {
		t.Errorf("a wrong secret: %v, %v", p, err)
	}
	k := f.addHost("")
	u, _, _ := f.cluster.State().User(k)
	m, _, _ := f.cluster.State().Membership("ops", k)
	if string(u.Handle) != "web-"+k.Hex()[:8] || !u.Machine || !m.Topics.Equal(hostTopics) {
		t.Errorf("the host is %+v, with %s", u, m.Topics)
	}
	f.cluster.SetTime(startTime.Add(time.Minute))
	for range 2 {
		f.cluster.FailIn = 1
		if res, err := f.join(k, ""); err != nil || !res.Already {
			t.Errorf("repeated: %+v, %v", res, err)
		}
		f.cluster.FailIn = 0
		_, _, err := f.store.WithdrawInvite(f.ctx, f.invite.ID)
		f.must(err)
	}
}

// No host takes the handle of one that is present, may be present, or that an admin has dealt with.
func TestNoHostTakesOverAnother(t *testing.T) {
	f := newFleet(t, 9)
	old := f.addHost("web-1")
	_, err := f.store.PlanEnrollment(f.ctx, f.invite.Token, strangerKey, "web-1", absence(false))
	if !errors.Is(err, change.ErrNotAbsent) {
		t.Errorf("a present host: %v", err)
	}
	_, err = f.store.PlanEnrollment(f.ctx, f.invite.Token, strangerKey, "web-1",
		func(context.Context, bus.UserKey, time.Duration) (bool, error) {
			return true, errors.New("n2 is silent")
		})
	wantRefusal(t, err, bus.Unavailable, "can't tell whether the host that uses it is offline")

	planned := f.planJoin(record.RandomPublicKey(), "web-1")
	f.must(errorOf(f.store.SuspendUser(f.ctx, old)))
	wantRefusal(t, errorOf(f.store.Enroll(f.ctx, planned)), bus.Conflict, "suspended")
	f.must(errorOf(f.store.ResumeUser(f.ctx, old)))
	wantRefusal(t, errorOf(f.store.Enroll(f.ctx, planned)), bus.Unavailable, "was changed")

	f.must(errorOf(f.store.RevokeUser(f.ctx, f.addHost("web-2"))))
	wantRefusal(t, errorOf(f.join(strangerKey, "web-2")), bus.Conflict, "revoked")
	f.must(errorOf(f.store.AddUser(f.ctx, record.RandomPublicKey(), "web-3", bus.Member)))
	wantRefusal(t, errorOf(f.join(strangerKey, "web-3")), bus.Conflict, "did not create")
	renamed := f.addHost("web-4")
	f.must(errorOf(f.store.RemoveMember(f.ctx, "ops", renamed)))
	f.must(errorOf(f.store.PatchUser(f.ctx, renamed, bus.UserPatch{Handle: new(bus.Handle("web-5"))})))
	wantRefusal(t, errorOf(f.join(strangerKey, "web-5")), bus.Conflict, "did not create")
	wantRefusal(t, errorOf(f.join(strangerKey, "web-4")), bus.Conflict, "nobody else")
	if !f.isActive(old) {
		t.Error("web-1 has lost its access")
	}
}

// A rebuilt host has only the invite's rights and takes no use, wherever its join is interrupted and the reconciler steps in.
func TestRebuiltHostGetsOnlyTheInvite(t *testing.T) {
	for failIn := range 7 {
		f, k := newFleet(t, 1), record.RandomPublicKey()
		old := f.addHost("web-1")
		f.must(errorOf(f.store.SetMember(f.ctx, "lab", old, bus.Owner)))
		f.must(errorOf(f.store.AdmitMember(f.ctx, "ops", old, bus.MemberGrant{Role: bus.Writer, AllTopics: true})))
		f.cluster.FailIn = failIn
		_, _ = f.join(k, "web-1")
		f.cluster.FailIn = 0
		f.must(f.store.Reconcile(f.ctx))
		f.must(errorOf(f.join(k, "web-1")))
		state := f.cluster.State()
		rooms := state.MembershipsOf(k)
		if f.isActive(old) || !f.isActive(k) || len(rooms) != 1 || !rooms[0].Topics.Equal(hostTopics) ||
			access.InviteUses(state, f.invite.ID) != 1 || len(state.InterruptedRotations()) != 0 {
			t.Errorf("write %d failed: old key active: %t, new key active: %t, in %+v", failIn, f.isActive(old), f.isActive(k), rooms)
		}
	}
}

// The key of a host that began to reclaim a handle and lost it to another one does not stay listed as suspended.
func TestLostReclaimIsRevoked(t *testing.T) {
	f, loser := newFleet(t, 1), record.RandomPublicKey()
	f.addHost("web-1")
	f.cluster.FailIn = 2
	wantRefusal(t, errorOf(f.join(loser, "web-1")), bus.Unavailable, "")
	winner := f.addHost("web-1")
	wantRefusal(t, errorOf(f.join(loser, "web-1")), bus.Conflict, "another host")
	f.must(f.store.Reconcile(f.ctx))
	if u, _, _ := f.cluster.State().User(loser); u.Status != bus.Revoked || !f.isActive(winner) {
		t.Errorf("the loser is %s", u.Status)
	}
}

// An interrupted withdrawal stays marked until all users are revoked, also those with a new key.
func TestInterruptedWithdrawalContinues(t *testing.T) {
	f, rotated := newFleet(t, 3), record.RandomPublicKey()
	hosts := []bus.UserKey{f.addHost("web-1"), f.addHost("web-2"), rotated}
	f.must(errorOf(f.store.RotateUser(f.ctx, f.addHost("web-3"), rotated)))
	f.cluster.FailIn = 3
	_, revoked, err := f.store.RevokeInviteUsers(f.ctx, f.invite.ID)
	wantRefusal(t, err, bus.Unavailable, "some of its users aren't revoked")
	if i, _, _ := access.InviteByID(f.cluster.State(), f.invite.ID); i.RevokingSince == nil || len(revoked) != 1 {
		t.Errorf("after revoking %d: %+v", len(revoked), i)
	}
	res, _, err := f.store.RevokeInviteUsers(f.ctx, f.invite.ID)
	f.must(err)
	if i, _, _ := access.InviteByID(f.cluster.State(), f.invite.ID); i.RevokingSince != nil || !strings.HasSuffix(res.What, "with 3 users") {
		t.Errorf("%s: %+v", res.What, i)
	}
	for _, k := range hosts {
		if f.isActive(k) {
			t.Errorf("%s is active", f.cluster.State().NameOf(k))
		}
	}
}

// Joins read all invites once in the life of a process. Invites reserve their handle whether they are older or newer than that.
func TestJoinDoesNotScanInvites(t *testing.T) {
	f := newFleet(t, 9)
	invite := func(handle bus.Handle) bus.InviteCreated {
		made, err := f.store.CreateInvite(f.ctx, bus.NewInvite{Role: bus.Member, Handle: handle})
		f.must(err)
		return made
	}
	choose := func(handle bus.Handle) error {
		return errorOf(f.store.RedeemInvite(f.ctx, invite("").Token, record.RandomPublicKey(), handle))
	}

	// Before storage format level 8, a reservation didn't list its invites.
	invite("older")
	f.cluster.Overwrite(stream.Handles, "older", `{"v":1,"user":"","handle":"older"}`)

	f.must(choose("first"))
	scans := f.cluster.Scans
	one, two := invite("newer"), invite("newer")
	invite("web-1")
	wantRefusal(t, choose("older"), bus.Conflict, "reserved")
	wantRefusal(t, errorOf(f.join(strangerKey, "web-1")), bus.Conflict, "reserved")
	for _, i := range []bus.InviteCreated{two, one} {
		wantRefusal(t, choose("newer"), bus.Conflict, "reserved")
		_, _, err := f.store.WithdrawInvite(f.ctx, i.ID)
		f.must(err)
	}
	f.must(choose("newer"))
	for n := range 3 {
		f.addHost(bus.Handle(fmt.Sprint("web-1", n)))
	}
	if f.cluster.Scans != scans {
		t.Errorf("%d more scans", f.cluster.Scans-scans)
	}
}

// An invite that works once carries topic permissions too.
func TestInviteCarriesTopics(t *testing.T) {
	f, k, i := newFleet(t, 1), record.RandomPublicKey(), newHostInvite(1)
	i.Reusable = nil
	made, err := f.store.CreateInvite(f.ctx, i)
	f.must(err)
	f.must(errorOf(f.store.RedeemInvite(f.ctx, made.Token, k, "db-1")))
	if m, _, _ := f.cluster.State().Membership("ops", k); m.Status != bus.Present || !m.Topics.Equal(hostTopics) {
		t.Errorf("the membership is %+v", m)
	}
}

// A reclaim does not undo what an owner has narrowed, wherever it is interrupted and however often it is repeated.
func TestRebuiltHostStaysNarrowed(t *testing.T) {
	for want, grant := range map[string]bus.MemberGrant{
		"reader, subscribe cmd.{handle}.>": {Role: bus.Reader},
		"writer, subscribe cmd.web-1.ping": {Role: bus.Writer, Topics: &bus.TopicPermissions{Subscribe: []string{"cmd.web-1.ping", "other.>"}}},
		"writer, publish status.{handle}.>": {
			Role: bus.Writer, Topics: &bus.TopicPermissions{Subscribe: []string{"*.*.ping"}, Publish: []string{">"}},
		},
	} {
		for failIn := range 6 {
			f, k := newFleet(t, 1), record.RandomPublicKey()
			old := f.addHost("web-1")
			f.must(errorOf(f.store.AdmitMember(f.ctx, "ops", old, grant)))
			if grant.Role == bus.Reader { // only a higher role can be temporary
				f.must(errorOf(f.store.AdmitMember(f.ctx, "ops", old, bus.MemberGrant{Role: bus.Writer, ExpiresAt: new(startTime.Add(time.Hour))})))
			}
			f.cluster.FailIn = failIn
			_, _ = f.join(k, "web-1")
			f.cluster.FailIn = 0
			f.must(f.store.Reconcile(f.ctx))
			f.must(errorOf(f.join(k, "web-1")))
			k = f.addHost("web-1")
			if m, _, _ := f.cluster.State().Membership("ops", k); fmt.Sprintf("%s, %s", m.Role, m.Topics) != want {
				t.Errorf("write %d failed: %s, %s; want %s", failIn, m.Role, m.Topics, want)
			}
		}
	}
}

// The key of a rebuilt host does not own what the keys before it have made. A key that it rotates to owns what it has made.
func TestReclaimEndsTheChainOfKeys(t *testing.T) {
	f, rotated := newFleet(t, 1), record.RandomPublicKey()
	old, rebuilt := f.addHost("web-1"), f.addHost("web-1")
	f.must(errorOf(f.store.RotateUser(f.ctx, rebuilt, rotated)))
	state := f.cluster.State()
	if state.NewestKey(old) != old || state.Replaced(old, rotated) {
		t.Error("the rebuilt host inherits from the old key")
	}
	if state.NewestKey(rebuilt) != rotated || !state.Replaced(rebuilt, rotated) || !state.Person(rotated).HasKey(old) {
		t.Error("the rotation or the quota is not followed")
	}
}

// A limited member gets no more topics by leaving and requesting access, with the same key or a new one.
func TestAccessRequestKeepsFormerTopics(t *testing.T) {
	for _, rotates := range []bool{false, true} {
		f := newFleet(t, 1)
		k := f.addHost("web-1")
		f.must(errorOf(f.store.RemoveMember(f.ctx, "ops", k)))
		if old := k; rotates {
			k = record.RandomPublicKey()
			f.must(errorOf(f.store.RotateUser(f.ctx, old, k)))
		}
		f.cluster.SetTime(startTime.Add(time.Minute))
		_, err := change.RequestAccess(f.ctx, f.store, k, bus.AccessRequest{Room: "ops", Role: bus.Writer, Seconds: 3600})
		f.must(err)
		grant := bus.MemberGrant{Role: bus.Writer, ExpiresAt: new(startTime.Add(time.Hour)), Asked: true}
		f.must(errorOf(f.storeFor(root).AdmitMember(f.ctx, "ops", k, grant)))
		if m, _, _ := f.cluster.State().Membership("ops", k); m.Status != bus.Present || !m.Topics.Equal(hostTopics) {
			t.Errorf("with a new key: %t: %s with %s", rotates, m.Status, m.Topics)
		}
	}
}

// An invite whose rooms are all archived is listed as dead and admits nobody. Its hosts can still repeat their join.
func TestInviteWithArchivedRoomsIsDead(t *testing.T) {
	f := newFleet(t, 2)
	k := f.addHost("web-1")
	f.must(errorOf(f.store.ArchiveRoom(f.ctx, "ops", false)))
	for _, handle := range []bus.Handle{"web-1", "web-2"} {
		wantRefusal(t, errorOf(f.join(strangerKey, handle)), bus.Conflict, "archived")
	}
	f.must(errorOf(f.join(k, "web-1")))
	info, _, err := f.storeFor(root).TakeOverInvite(f.ctx, f.invite.ID)
	if err != nil || !strings.Contains(info.Dead, "archived") || info.Uses != 1 {
		t.Errorf("%+v, %v", info, err)
	}
}

// A clone has the key of its original. It cannot join under its own name, but a host that an admin has renamed can repeat its join.
func TestCloneDoesNotJoinAsTheOriginal(t *testing.T) {
	f := newFleet(t, 9)
	k := f.addHost("web-1")
	wantRefusal(t, errorOf(f.join(k, "web-2")), bus.Conflict, "has already joined as web-1, so it can't also join as web-2")
	f.must(errorOf(f.store.RemoveMember(f.ctx, "ops", k)))
	f.must(errorOf(f.store.PatchUser(f.ctx, k, bus.UserPatch{Handle: new(bus.Handle("web-5"))})))
	for _, handle := range []bus.Handle{"", "web-1", "web-5"} {
		f.must(errorOf(f.join(k, handle)))
	}
	wantRefusal(t, errorOf(f.join(k, "web-2")), bus.Conflict, "has already joined as web-5")
}
