package access

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// TestLifecycle makes every kind of change to users, rooms and invites on a live
// cluster.
func TestLifecycle(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	w := newWorld(t, cluster.Options{})
	for _, s := range []struct {
		name string
		test func(*world)
	}{
		{"suspend and resume", testSuspendAndResume},
		{"update handle role and expiry", testUpdateHandleRoleAndExpiry},
		{"last admin cannot be removed", testLastAdminCannotBeRemoved},
		{"key rotation", testKeyRotation},
		{"room archiving", testRoomArchiving},
		{"invite redemption", testInviteRedemption},
		{"handle is never reassigned", testHandleIsNeverReassigned},
		{"invalidated invite stays invalid", testInvalidatedInviteStaysInvalid},
		{"temporary admin cannot grant longer", testTemporaryAdminCannotGrantLonger},
		{"owner departure", testOwnerDeparture},
		{"nonce is single use", testNonceIsSingleUse},
		{"revoked caller writes nothing", testRevokedCallerWritesNothing},
		{"interrupted change grants nothing", testInterruptedChangeGrantsNothing},
		{"interrupted rotation keeps removal", testInterruptedRotationKeepsRemoval},
	} {
		if !t.Run(s.name, func(t *testing.T) {
			s.test(&world{w.In(t)})
		}) {
			t.FailNow()
		}
	}
}

// wantErrorCode checks that a change failed with a code.
func (w *world) wantErrorCode(code bus.Code, res change.Result, err error) {
	w.T.Helper()
	if bus.CodeOf(err) != code {
		w.T.Errorf("%q: %v, want %s", res.What, err, code)
	}
}

func testSuspendAndResume(w *world) {
	ctx := w.T.Context()
	p := w.AddUser("susi")
	w.Must(w.Store.SuspendUser(ctx, p.Key()))
	w.WantLoginResult(team.LoginDenied, p)
	if res := w.Must(w.Store.SuspendUser(ctx, p.Key())); !res.Already || res.What != "already_suspended susi" {
		w.T.Errorf("second suspend: %+v", res)
	}
	w.Must(w.Store.ResumeUser(ctx, p.Key()))
	w.WantLoginResult(team.LoginAccepted, p)
	if res := w.Must(w.Store.ResumeUser(ctx, p.Key())); !res.Already {
		w.T.Errorf("second resume: %+v", res)
	}
	w.Must(w.Store.RevokeUser(ctx, p.Key()))
	for _, change := range []func(context.Context, bus.UserKey) (change.Result, error){w.Store.SuspendUser, w.Store.ResumeUser} {
		res, err := change(ctx, p.Key())
		w.wantErrorCode(bus.Conflict, res, err)
	}
	w.WantLoginResult(team.LoginDenied, p)
}

func testUpdateHandleRoleAndExpiry(w *world) {
	ctx := w.T.Context()
	p, other := w.AddUser("paul"), w.AddUser("petra")
	name := func(h bus.Handle) *bus.Handle { return &h }
	w.Must(w.Store.PatchUser(ctx, p.Key(), bus.UserPatch{Handle: name("pauline")}))
	res, err := w.Store.PatchUser(ctx, other.Key(), bus.UserPatch{Handle: name("pauline")})
	w.wantErrorCode(bus.Conflict, res, err)
	u, rev, err := w.CurrentView().State().Find("pauline")
	if err != nil || u.Key != p.Key() {
		w.T.Fatalf("pauline is %v, %v", u.Key, err)
	}
	res, err = w.Store.PatchUser(ctx, p.Key(), bus.UserPatch{Handle: name("late"), Revision: rev - 1})
	w.wantErrorCode(bus.Conflict, res, err)

	later := time.Now().Add(time.Hour)
	w.Must(w.Store.PatchUser(ctx, p.Key(), bus.UserPatch{Expires: true, ExpiresAt: &later}))
	w.WantLoginResult(team.LoginAccepted, p)
	soon := time.Now().Add(4 * time.Second)
	w.Must(w.Store.PatchUser(ctx, p.Key(), bus.UserPatch{Expires: true, ExpiresAt: &soon}))
	for i, v := range w.TryLoginOnAllNodes(p) {
		if v == team.LoginDenied && time.Now().Before(soon) { // a slow machine may be too late to ask
			w.T.Errorf("n%d, before the expiry: %s", i+1, v)
		}
	}
	cluster.Wait(ctx, time.Until(soon))
	w.WantLoginResult(team.LoginDenied, p)
	w.Must(w.Store.PatchUser(ctx, p.Key(), bus.UserPatch{Expires: true}))
	w.WantLoginResult(team.LoginAccepted, p)
	past := time.Now().Add(-time.Second)
	res, err = w.Store.PatchUser(ctx, p.Key(), bus.UserPatch{Expires: true, ExpiresAt: &past})
	w.wantErrorCode(bus.Invalid, res, err)
}

func testLastAdminCannotBeRemoved(w *world) {
	ctx := w.T.Context()
	member, later := bus.Member, time.Now().Add(time.Hour)
	for _, change := range []func() (change.Result, error){
		func() (change.Result, error) { return w.Store.SuspendUser(ctx, w.Admin.Key()) },
		func() (change.Result, error) { return w.Store.RevokeUser(ctx, w.Admin.Key()) },
		func() (change.Result, error) {
			return w.Store.PatchUser(ctx, w.Admin.Key(), bus.UserPatch{Role: &member})
		},
		func() (change.Result, error) {
			return w.Store.PatchUser(ctx, w.Admin.Key(), bus.UserPatch{Expires: true, ExpiresAt: &later})
		},
	} {
		res, err := change()
		w.wantErrorCode(bus.Conflict, res, err)
	}
	w.WantLoginResult(team.LoginAccepted, w.Admin)

	// A rotation may end the last admin's key, because the new key is an admin too.
	next := team.NewPerson(w.T, "admin-next")
	w.Must(w.Store.RotateUser(ctx, w.Admin.Key(), next.Key()))
	w.WantLoginResult(team.LoginDenied, w.Admin)
	w.WantLoginResult(team.LoginAccepted, next)
	next.Name = w.Admin.Name
	*w.Admin = *next
	res, err := w.Store.RevokeUser(ctx, w.Admin.Key())
	w.wantErrorCode(bus.Conflict, res, err)
}

func testKeyRotation(w *world) {
	ctx := w.T.Context()
	p := w.AddUser("rosa")
	w.AddRoom("rot-a", p, bus.RoomOptions{})
	w.AddRoom("rot-b", w.Admin, bus.RoomOptions{})
	w.Join("rot-b", p, bus.Reader)
	next := team.NewPerson(w.T, "rosa-next")
	w.Must(w.Store.RotateUser(ctx, p.Key(), next.Key()))
	w.WantLoginResult(team.LoginDenied, p)
	w.WantLoginResult(team.LoginAccepted, next)
	d, err := access.UserDetail(w.CurrentView().State(), next.Key())
	want := []bus.RoomGrant{{Room: "rot-a", Role: bus.Owner}, {Room: "rot-b", Role: bus.Reader}}
	if err != nil || d.Handle != "rosa" || !slices.Equal(d.Rooms, want) {
		w.T.Errorf("after the rotation: %+v, %v", d, err)
	}
	if u, _, err := w.View.State().Find("rosa"); err != nil || u.Key != next.Key() {
		w.T.Errorf("rosa is %v, %v", u.Key, err)
	}
	if res := w.Must(w.Store.RotateUser(ctx, p.Key(), next.Key())); !res.Already {
		w.T.Errorf("second rotation: %+v", res)
	}
	for _, to := range []*team.Person{team.NewPerson(w.T, "third"), w.Admin} {
		res, err := w.Store.RotateUser(ctx, p.Key(), to.Key())
		w.wantErrorCode(bus.Conflict, res, err)
	}
	res, err := w.Store.AddUser(ctx, team.NewPerson(w.T, "x").Key(), "rosa", bus.Member)
	w.wantErrorCode(bus.Conflict, res, err)

	// Only a rotation can move the handle of a revoked user to another key.
	w.Must(w.Store.RevokeUser(ctx, next.Key()))
	third := team.NewPerson(w.T, "rosa-third")
	w.Must(w.Store.RotateUser(ctx, next.Key(), third.Key()))
	w.WantLoginResult(team.LoginAccepted, third)
	w.WantLoginResult(team.LoginDenied, next)

	// A new key does not end a suspension.
	w.Must(w.Store.SuspendUser(ctx, third.Key()))
	fourth := team.NewPerson(w.T, "rosa-fourth")
	w.Must(w.Store.RotateUser(ctx, third.Key(), fourth.Key()))
	w.WantLoginResult(team.LoginDenied, fourth)
	w.Must(w.Store.ResumeUser(ctx, fourth.Key()))
	w.WantLoginResult(team.LoginAccepted, fourth)
}

func testRoomArchiving(w *world) {
	ctx := w.T.Context()
	p := w.AddUser("arno")
	w.AddRoom("arc", p, bus.RoomOptions{Description: "to be closed"})
	c := w.ConnectRaw(1, p)
	c.Close()
	w.Must(w.Store.ArchiveRoom(ctx, "arc", false))
	if a, err := w.CurrentView().Access(p.Key()); err != nil || len(a.Rooms) != 0 {
		w.T.Errorf("access to an archived room: %+v, %v", a, err)
	}
	if res := w.Must(w.Store.ArchiveRoom(ctx, "arc", false)); !res.Already || res.What != "already_archived room arc" {
		w.T.Errorf("second archive: %+v", res)
	}
	res, err := w.Store.SetMember(ctx, "arc", w.Admin.Key(), bus.Reader)
	w.wantErrorCode(bus.Conflict, res, err)
	res, err = w.Store.CreateRoom(ctx, "arc", p.Key(), bus.RoomOptions{})
	w.wantErrorCode(bus.Conflict, res, err)
	text := "new"
	res, err = w.Store.PatchRoom(ctx, "arc", bus.RoomPatch{Description: &text})
	w.wantErrorCode(bus.Conflict, res, err)
}

func testInviteRedemption(w *world) {
	ctx := w.T.Context()
	w.AddRoom("inv", w.Admin, bus.RoomOptions{})
	inviter := team.NewPerson(w.T, "inviter")
	w.Must(w.Store.AddUser(ctx, inviter.Key(), "inviter", bus.Admin))
	s := w.Store.As(change.Caller{Name: inviter.Key().NKey(), Key: inviter.Key()})
	make := func(r bus.NewInvite) bus.InviteCreated {
		w.T.Helper()
		i, err := s.CreateInvite(ctx, r)
		if err != nil {
			w.T.Fatal(err)
		}
		return i
	}
	rooms := []bus.InvitedRoom{{Room: "inv", Role: bus.Reader}}
	first := make(bus.NewInvite{Role: bus.Member, Rooms: rooms})
	p, thief := team.NewPerson(w.T, "newcomer"), team.NewPerson(w.T, "thief")
	w.Must(w.Store.RedeemInvite(ctx, first.Token, p.Key(), "newcomer"))
	w.WantLoginResult(team.LoginAccepted, p)
	if a, err := w.CurrentView().Access(p.Key()); err != nil || len(a.Rooms) != 1 || a.Rooms[0].Role != bus.Reader {
		w.T.Errorf("access by invite: %+v, %v", a, err)
	}
	if res := w.Must(w.Store.RedeemInvite(ctx, first.Token, p.Key(), "newcomer")); !res.Already {
		w.T.Errorf("second redemption by the same key: %+v", res)
	}
	res, err := w.Store.RedeemInvite(ctx, first.Token, thief.Key(), "thief")
	w.wantErrorCode(bus.Unauthenticated, res, err)

	second := make(bus.NewInvite{Role: bus.Member})
	wrong := second.Token[:len(second.Token)-1] + string("ab"[b2i(second.Token[len(second.Token)-1] == 'a')])
	for _, token := range []string{"", "ubi_x_y", wrong, first.Token} {
		res, err := w.Store.RedeemInvite(ctx, token, thief.Key(), "thief")
		w.wantErrorCode(bus.Unauthenticated, res, err)
	}
	if _, already, err := w.Store.WithdrawInvite(ctx, second.ID); already || err != nil {
		w.T.Errorf("withdraw: %v, %v", already, err)
	}
	if _, already, err := w.Store.WithdrawInvite(ctx, second.ID); !already || err != nil {
		w.T.Errorf("second withdrawal: %v, %v", already, err)
	}
	res, err = w.Store.RedeemInvite(ctx, second.Token, thief.Key(), "thief")
	w.wantErrorCode(bus.Unauthenticated, res, err)

	until := time.Now().Add(time.Hour).UTC().Truncate(time.Millisecond)
	limited := make(bus.NewInvite{Role: bus.Member, Until: &until})
	if !limited.ExpiresAt.Equal(until) {
		w.T.Errorf("the invite is good until %s, and the access until %s", limited.ExpiresAt, until)
	}
	guest := team.NewPerson(w.T, "inv-guest")
	w.Must(w.Store.RedeemInvite(ctx, limited.Token, guest.Key(), "inv-guest"))
	if u, _, _ := w.CurrentView().State().User(guest.Key()); u.ExpiresAt == nil || !u.ExpiresAt.Equal(until) {
		w.T.Errorf("the access of the guest ends at %v, want %s", u.ExpiresAt, until)
	}

	third := make(bus.NewInvite{Role: bus.Admin})
	w.Must(w.Store.RevokeUser(ctx, inviter.Key())) // this must also end the invites that the inviter created
	res, err = w.Store.RedeemInvite(ctx, third.Token, thief.Key(), "thief")
	w.wantErrorCode(bus.Unauthenticated, res, err)
	w.WantLoginResult(team.LoginDenied, thief)

	list, err := w.Store.Invites(ctx)
	if err != nil || len(list) != 4 {
		w.T.Errorf("list: %d invites, %v", len(list), err)
	}
	for _, bad := range []bus.NewInvite{
		{Role: "root"},
		{Role: bus.Member, TTL: time.Second},
		{Role: bus.Member, TTL: 1000 * time.Hour},
		{Role: bus.Member, Handle: "A"},
		{Role: bus.Member, Until: &time.Time{}},
		{Role: bus.Member, Until: &until, Access: time.Hour},
		{Role: bus.Member, Rooms: []bus.InvitedRoom{{Room: "inv", Role: "boss"}}},
	} {
		if _, err := s.CreateInvite(ctx, bad); bus.CodeOf(err) != bus.Invalid {
			w.T.Errorf("%+v: %v, want invalid", bad, err)
		}
	}
}

// A handle never passes to another person, because reviewed access files grant roles by handle.
func testHandleIsNeverReassigned(w *world) {
	ctx := w.T.Context()
	rename := func(k bus.UserKey, h bus.Handle) (change.Result, error) {
		return w.Store.PatchUser(ctx, k, bus.UserPatch{Handle: &h})
	}
	invite := func(h bus.Handle) bus.InviteCreated {
		w.T.Helper()
		i, err := w.Store.CreateInvite(ctx, bus.NewInvite{Role: bus.Member, Handle: h})
		if err != nil {
			w.T.Fatal(err)
		}
		return i
	}
	eve := w.AddUser("eve")
	// nobody tries every way to get a handle that belongs to somebody else.
	nobody := func(h bus.Handle, why string) {
		w.T.Helper()
		outsider := team.NewPerson(w.T, "stranger")
		for way, try := range map[string]func() (change.Result, error){
			"add":    func() (change.Result, error) { return w.Store.AddUser(ctx, outsider.Key(), h, bus.Member) },
			"rename": func() (change.Result, error) { return rename(eve.Key(), h) },
			"import": func() (change.Result, error) {
				return w.Store.ImportUser(ctx, change.ImportedUser{Key: outsider.Key(), Handle: h, Role: bus.Member, Status: bus.Active})
			},
			"join": func() (change.Result, error) {
				return w.Store.RedeemInvite(ctx, invite("").Token, outsider.Key(), h)
			},
		} {
			if res, err := try(); bus.CodeOf(err) != bus.Conflict || !strings.Contains(err.Error(), why) {
				w.T.Errorf("%s, by %s: %q, %v, want a conflict: %s", h, way, res.What, err, why)
			}
		}
	}

	idas := invite("ida")
	nobody("ida", "reserved for whoever has the invite "+idas.ID)
	again := invite("ida") // the first one may be lost
	if _, _, err := w.Store.WithdrawInvite(ctx, idas.ID); err != nil {
		w.T.Fatal(err)
	}
	nobody("ida", "reserved for whoever has the invite "+again.ID)
	ida := team.NewPerson(w.T, "ida")
	w.Must(w.Store.RedeemInvite(ctx, again.Token, ida.Key(), ""))
	w.CurrentView()

	w.Must(rename(ida.Key(), "idina"))
	w.CurrentView()
	nobody("ida", "was that of idina")
	if former, err := w.Store.FormerNames(ctx); err != nil ||
		!slices.Contains(former, bus.FormerName{Handle: "ida", User: ida.Key(), Now: "idina"}) {
		w.T.Errorf("former names: %v, %v", former, err)
	}
	if _, err := w.Store.CreateInvite(ctx, bus.NewInvite{Role: bus.Member, Handle: "ida"}); bus.CodeOf(err) != bus.Conflict {
		w.T.Errorf("an invite for the name of somebody else: %v", err)
	}
	w.Must(rename(ida.Key(), "ida"))
	next := team.NewPerson(w.T, "ida-next")
	w.Must(w.Store.RotateUser(ctx, ida.Key(), next.Key()))
	w.Must(rename(next.Key(), "idola"))
	w.CurrentView()
	nobody("ida", "was that of idola")
	w.Must(rename(next.Key(), "ida")) // also with a new key
	w.Must(rename(next.Key(), "idola"))
	w.Must(w.Store.RevokeUser(ctx, next.Key()))
	w.CurrentView()
	nobody("ida", "was that of idola")
	nobody("idola", "belongs to a revoked user")

	gone := invite("gone")
	if _, _, err := w.Store.WithdrawInvite(ctx, gone.ID); err != nil {
		w.T.Fatal(err)
	}
	w.Must(rename(eve.Key(), "gone")) // it was nobody's
}

// An invite is permanently invalidated when its creator stops being an active admin.
func testInvalidatedInviteStaysInvalid(w *world) {
	ctx := w.T.Context()
	ann := team.NewPerson(w.T, "dead-ann")
	w.Must(w.Store.AddUser(ctx, ann.Key(), "dead-ann", bus.Admin))
	member, admin := bus.Member, bus.Admin
	for why, step := range map[string][2]func() (change.Result, error){
		"no admin any more": {
			func() (change.Result, error) { return w.Store.PatchUser(ctx, ann.Key(), bus.UserPatch{Role: &member}) },
			func() (change.Result, error) { return w.Store.PatchUser(ctx, ann.Key(), bus.UserPatch{Role: &admin}) },
		},
		"is suspended": {
			func() (change.Result, error) { return w.Store.SuspendUser(ctx, ann.Key()) },
			func() (change.Result, error) { return w.Store.ResumeUser(ctx, ann.Key()) },
		},
	} {
		made, err := w.Store.As(change.Caller{Name: ann.Key().NKey(), Key: ann.Key()}).CreateInvite(ctx,
			bus.NewInvite{Role: bus.Member, Handle: "dead-bob"})
		if err != nil {
			w.T.Fatal(err)
		}
		shown := func() bus.InviteInfo {
			w.CurrentView()
			all, err := w.Store.Invites(ctx)
			i := slices.IndexFunc(all, func(i bus.InviteInfo) bool { return i.ID == made.ID })
			if err != nil || i < 0 {
				w.T.Fatalf("the invite is not listed: %v", err)
			}
			return all[i]
		}
		if i := shown(); i.Dead != "" {
			w.T.Errorf("a good invite is dead: %s", i.Dead)
		}
		was, _, _ := w.CurrentView().State().User(ann.Key())
		w.Must(step[0]())
		if left := w.Store.AccessLossImpact(ctx, was, ""); left == nil || len(left.Invites) != 1 || left.Invites[0].ID != made.ID {
			w.T.Errorf("%s: what remains is %+v", why, left)
		}
		if i := shown(); i.Status != bus.InviteOpen || !strings.Contains(i.Dead, why) {
			w.T.Errorf("%s: the invite is %s, %q", why, i.Status, i.Dead)
		}
		w.Must(step[1]())
		if i := shown(); i.Status != bus.InviteWithdrawn {
			w.T.Errorf("%s, and back: the invite is %s", why, i.Status)
		}
		res, err := w.Store.RedeemInvite(ctx, made.Token, team.NewPerson(w.T, "late").Key(), "")
		w.wantErrorCode(bus.Unauthenticated, res, err)
	}
}

// An admin with an expiry cannot grant access that outlasts it.
func testTemporaryAdminCannotGrantLonger(w *world) {
	ctx := w.T.Context()
	guest := team.NewPerson(w.T, "guest-admin")
	w.Must(w.Store.AddUser(ctx, guest.Key(), "guest-admin", bus.Admin))
	end := time.Now().Add(time.Hour)
	w.Must(w.Store.PatchUser(ctx, guest.Key(), bus.UserPatch{Expires: true, ExpiresAt: &end}))
	w.CurrentView()
	s := w.Store.As(change.Caller{Name: guest.Key().NKey(), Key: guest.Key()})
	res, err := s.PatchUser(ctx, guest.Key(), bus.UserPatch{Expires: true})
	w.wantErrorCode(bus.Forbidden, res, err)
	res, err = s.AddUser(ctx, team.NewPerson(w.T, "guests-friend").Key(), "guests-friend", bus.Admin)
	w.wantErrorCode(bus.Forbidden, res, err)
	if _, err := s.CreateInvite(ctx, bus.NewInvite{Role: bus.Admin}); bus.CodeOf(err) != bus.Forbidden {
		w.T.Errorf("an invite for a lasting admin: %v", err)
	}
	friend := team.NewPerson(w.T, "guests-friend").Key()
	w.Must(s.AddUser(ctx, friend, "guests-friend", bus.Member))
	if u, _, _ := w.CurrentView().State().User(friend); u.ExpiresAt == nil || u.ExpiresAt.After(end) {
		w.T.Errorf("the access of the guest ends at %s, and that of their friend at %v", end, u.ExpiresAt)
	}
}

func testOwnerDeparture(w *world) {
	ctx := w.T.Context()
	owner, guest := w.AddUser("left-owner"), w.AddUser("left-guest")
	w.AddRoom("left", owner, bus.RoomOptions{})
	end := time.Now().Add(time.Hour)
	w.Must(w.Store.AdmitMember(ctx, "left", w.AddUser("left-shift").Key(), bus.MemberGrant{Role: bus.Owner, ExpiresAt: &end}))
	w.Store.SetStreamHealth(time.Now(), stream.HealthOfAll(ctx, w.StoreConn)) // as membership does all the time
	w.Must(w.Store.As(change.Caller{Name: owner.Key().NKey(), Key: owner.Key()}).SetMember(ctx, "left", guest.Key(), bus.Writer))
	was, _, _ := w.CurrentView().State().User(owner.Key())
	if left := w.Store.AccessLossImpact(ctx, was, ""); left != nil {
		w.T.Errorf("nothing has ended, and %+v remains", left)
	}
	w.Must(w.Store.SuspendUser(ctx, owner.Key()))
	left := w.Store.AccessLossImpact(ctx, was, "")
	if left == nil || !slices.Equal(left.Rooms, []bus.RoomID{"left"}) || len(left.Invitations) != 1 ||
		left.Invitations[0].User != guest.Key() {
		w.T.Errorf("what remains is %+v", left)
	}
}

func b2i(b bool) int {
	if b {
		return 1
	}
	return 0
}

func testNonceIsSingleUse(w *world) {
	ctx := w.T.Context()
	nonce := "AAAAAAAAAAAAAAAAAAAAAA"
	p, q := team.NewPerson(w.T, "p"), team.NewPerson(w.T, "q")
	w.Store.SetStreamHealth(time.Now(), stream.HealthOfAll(ctx, w.StoreConn)) // as membership does all the time
	for _, c := range []struct {
		who  *team.Person
		want bus.Code
	}{{p, ""}, {p, bus.Unauthenticated}, {q, ""}, {q, bus.Unauthenticated}} {
		if err := w.Store.ConsumeNonce(ctx, c.who.Key(), nonce); bus.CodeOf(err) != c.want {
			w.T.Errorf("%s: %v, want %q", c.who.Name, err, c.want)
		}
	}
}

// testRevokedCallerWritesNothing revokes an admin during a change that this admin asked for. The change
// must write nothing.
func testRevokedCallerWritesNothing(w *world) {
	ctx := w.T.Context()
	boss := team.NewPerson(w.T, "boss")
	w.Must(w.Store.AddUser(ctx, boss.Key(), "boss", bus.Admin))
	reached, goOn := make(chan struct{}), make(chan struct{})
	s := w.Store.As(change.Caller{Name: boss.Key().NKey(), Key: boss.Key(), Check: func(access.State) error {
		select {
		case <-reached:
		default:
			close(reached)
			<-goOn
		}
		if a, err := w.View.Access(boss.Key()); err != nil || !a.User.ActiveAt(time.Now()) {
			return bus.E(bus.Forbidden, "boss may not do this any more")
		}
		return nil
	}})
	p := team.NewPerson(w.T, "friend")
	response := make(chan error, 1)
	go func() {
		_, err := s.AddUser(ctx, p.Key(), "friend", bus.Admin)
		response <- err
	}()
	select {
	case <-reached:
	case err := <-response:
		w.T.Fatalf("written without asking about the caller again: %v", err)
	}
	w.Must(w.Store.RevokeUser(ctx, boss.Key()))
	close(goOn)
	if err := <-response; bus.CodeOf(err) != bus.Forbidden {
		w.T.Errorf("the change of a revoked caller: %v", err)
	}
	w.WantLoginResult(team.LoginDenied, p)
	if a, err := w.CurrentView().Access(p.Key()); a != nil || err != nil {
		w.T.Errorf("the friend is registered: %+v, %v", a, err)
	}
}

// errInterrupted is the error of an interrupted change.
var errInterrupted = errors.New("cut off here")

// testInterruptedChangeGrantsNothing stops each kind of change before each of its writes. The remaining state
// must not grant a right that the user has neither before nor after the complete
// change. Of two keys of one user, only one may have access. The same call must be
// able to finish the change, also after the reconciler has worked on it.
func testInterruptedChangeGrantsNothing(w *world) {
	ctx := w.T.Context()
	w.AddRoom("cut-room", w.Admin, bus.RoomOptions{})
	n := 0
	fresh := func() bus.Handle { n++; return bus.Handle(fmt.Sprintf("cut-%d", n)) }
	member := func() (*team.Person, bus.Handle) {
		p, h := team.NewPerson(w.T, "p"), fresh()
		w.Must(w.Store.AddUser(ctx, p.Key(), h, bus.Member))
		w.Must(w.Store.SetMember(ctx, "cut-room", p.Key(), bus.Writer))
		return p, h
	}
	type step struct {
		do        func(*change.Store) (change.Result, error)
		people    []*team.Person
		reconcile bool // the reconciler can finish the change too
	}
	for _, c := range []struct {
		name  string
		setUp func() step
	}{
		{"add", func() step {
			p, h := team.NewPerson(w.T, "p"), fresh()
			return step{
				do:     func(s *change.Store) (change.Result, error) { return s.AddUser(ctx, p.Key(), h, bus.Member) },
				people: []*team.Person{p},
			}
		}},
		{"create room", func() step {
			p, h := member()
			return step{do: func(s *change.Store) (change.Result, error) {
				return s.CreateRoom(ctx, bus.RoomID(h), p.Key(), bus.RoomOptions{})
			}, people: []*team.Person{p}}
		}},
		{"remove", func() step {
			p, _ := member()
			return step{do: func(s *change.Store) (change.Result,
				error,
			) {
				return s.RemoveMember(ctx, "cut-room", p.Key())
			}, people: []*team.Person{p}}
		}},
		{"rename", func() step {
			p, _ := member()
			h := fresh()
			return step{do: func(s *change.Store) (change.Result, error) {
				return s.PatchUser(ctx, p.Key(), bus.UserPatch{Handle: &h})
			}, people: []*team.Person{p}}
		}},
		{"rotate", func() step {
			p, _ := member()
			q := team.NewPerson(w.T, "q")
			return step{
				do:     func(s *change.Store) (change.Result, error) { return s.RotateUser(ctx, p.Key(), q.Key()) },
				people: []*team.Person{p, q}, reconcile: true,
			}
		}},
		{"redeem", func() step {
			i, err := w.Store.CreateInvite(ctx,
				bus.NewInvite{Role: bus.Member, Rooms: []bus.InvitedRoom{{Room: "cut-room", Role: bus.Reader}}})
			if err != nil {
				w.T.Fatal(err)
			}
			p, h := team.NewPerson(w.T, "p"), fresh()
			return step{do: func(s *change.Store) (change.Result,
				error,
			) {
				return s.RedeemInvite(ctx, i.Token, p.Key(), h)
			}, people: []*team.Person{p}}
		}},
	} {
		for cut := 1; ; cut++ {
			ch := c.setUp()
			before := w.allowedSubjects(ch.people)
			writes := 0
			s := w.Store.As(change.Caller{Name: "test", Check: func(access.State) error {
				if writes++; writes == cut {
					return errInterrupted
				}
				return nil
			}})
			_, err := ch.do(s)
			if err != nil && !errors.Is(err, errInterrupted) {
				w.T.Fatalf("%s, cut before write %d: %v", c.name, cut, err)
			}
			if err == nil {
				if cut < 2 {
					w.T.Errorf("%s was never cut: the test shows nothing", c.name)
				}
				w.T.Logf("%s: %d writes, cut before each", c.name, cut-1)
				break
			}
			left := w.allowedSubjects(ch.people)
			if len(ch.people) > 1 && len(left[0]) > 0 && len(left[1]) > 0 {
				w.T.Errorf("%s, cut before write %d: two keys have access: %v", c.name, cut, left)
			}
			if ch.reconcile && cut%2 == 0 {
				if err := w.Store.Reconcile(ctx); err != nil {
					w.T.Fatal(err)
				}
				w.CurrentView()
			}
			w.Must(ch.do(w.Store))
			after := w.allowedSubjects(ch.people)
			for i := range ch.people {
				for _, right := range left[i] {
					if !slices.Contains(before[i], right) && !slices.Contains(after[i], right) {
						w.T.Errorf("%s, cut before write %d: person %d had %s for a while", c.name, cut, i, right)
					}
				}
			}
		}
	}
}

// testInterruptedRotationKeepsRemoval removes a user from a room while their rotation is interrupted.
// The rotation must not bring them back, whoever finishes it.
func testInterruptedRotationKeepsRemoval(w *world) {
	ctx := w.T.Context()
	w.AddRoom("left-room", w.Admin, bus.RoomOptions{})
	for cut := 2; cut <= 5; cut++ {
		handle := bus.Handle(fmt.Sprintf("left-%d", cut))
		p, q := team.NewPerson(w.T, "p"), team.NewPerson(w.T, "q")
		w.Must(w.Store.AddUser(ctx, p.Key(), handle, bus.Member))
		w.Must(w.Store.SetMember(ctx, "left-room", p.Key(), bus.Writer))
		writes := 0
		_, err := w.Store.As(change.Caller{Name: "test", Check: func(access.State) error {
			if writes++; writes == cut {
				return errInterrupted
			}
			return nil
		}}).RotateUser(ctx, p.Key(), q.Key())
		if !errors.Is(err, errInterrupted) {
			w.T.Fatalf("cut before write %d: %v", cut, err)
		}
		u, _, err := w.CurrentView().State().Find(string(handle))
		if err != nil {
			w.T.Fatal(err)
		}
		w.Must(w.Store.RemoveMember(ctx, "left-room", u.Key))
		if err := w.Store.Reconcile(ctx); err != nil {
			w.T.Fatal(err)
		}
		w.Must(w.Store.RotateUser(ctx, p.Key(), q.Key()))
		for _, right := range w.allowedSubjects([]*team.Person{q})[0] {
			if strings.Contains(right, "left-room") {
				w.T.Errorf("cut before write %d: the new key has %s", cut, right)
			}
		}
	}

	// The removal comes right before the rotation revokes the old key.
	p, q := w.AddUser("left-at-once"), team.NewPerson(w.T, "q")
	w.Join("left-room", p, bus.Writer)
	writes := 0
	w.Must(w.Store.As(change.Caller{Name: "test", Check: func(access.State) error {
		if writes++; writes == 3 {
			w.Must(w.Store.RemoveMember(ctx, "left-room", p.Key()))
		}
		return nil
	}}).RotateUser(ctx, p.Key(), q.Key()))
	if d, err := access.UserDetail(w.CurrentView().State(), q.Key()); err != nil || len(d.Rooms) > 0 {
		w.T.Errorf("after a removal during the rotation, the new key has %v, %v", d.Rooms, err)
	}
}

// allowedSubjects returns the subjects that each person may use, and none for an unknown
// person.
func (w *world) allowedSubjects(people []*team.Person) [][]string {
	w.T.Helper()
	out := make([][]string, len(people))
	for i, p := range people {
		x, err := access.Explain(w.CurrentView().State(), p.Key())
		if bus.CodeOf(err) == bus.NotFound {
			continue
		}
		if err != nil {
			w.T.Fatal(err)
		}
		for _, r := range append(x.Publish, x.Subscribe...) {
			out[i] = append(out[i], r.Subject)
		}
	}
	return out
}
