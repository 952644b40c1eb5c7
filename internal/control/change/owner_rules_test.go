package change

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
)

// shopWorld is a cluster in memory in which olga owns the account shop, and bob is a member without access.
type shopWorld struct {
	secretsWorld
	olga, bob bus.UserKey
}

var (
	asOwner      = bus.GrantChange{Rights: new(bus.OwnerRights())}
	asFull       = bus.GrantChange{Rights: &bus.AccountRights{Mode: bus.AccountFull}}
	asSubscriber = bus.GrantChange{Rights: new(bus.SubscribeOnlyRights())}
)

func newShopWorld(t *testing.T) shopWorld {
	w := shopWorld{secretsWorld: newSecretsWorld(t)}
	w.pass(0)
	w.olga, w.bob = w.member("olga"), w.member("bob")
	w.want("", w.grant(w.Store, w.olga, asOwner))
	return w
}

// pass moves the clock, and reports the usage of every bucket that an owner writes to.
func (w shopWorld) pass(d time.Duration) {
	w.wait(d)
	for _, bucket := range []string{stream.Handles, stream.Invites} {
		w.Store.SetStreamHealth(w.State().Now, []stream.Health{{Stream: stream.Name(bucket), Replicas: stream.Replicas, LimitBytes: 1 << 30}})
	}
}

func (w shopWorld) member(name bus.Handle) bus.UserKey {
	return w.add(name, "direct", func(*record.User) {})
}

func (w shopWorld) user(k bus.UserKey) record.User {
	u, _, _ := w.State().User(k)
	return u
}

func (w shopWorld) owns(k bus.UserKey) bool { return access.Owns(w.State(), k, "shop") }

// until returns request with an expiry, as the command sends it.
func (w shopWorld) until(d time.Duration, request bus.GrantChange) bus.GrantChange {
	request.Expires, request.ExpiresAt, request.Temporary = true, new(w.State().Now.Add(d)), request.Rights != nil
	return request
}

// want fails the test unless err contains words, or is nil if words is empty.
func (w shopWorld) want(words string, err error) {
	w.t.Helper()
	if (err == nil) != (words == "") || (err != nil && !strings.Contains(err.Error(), words)) {
		w.t.Errorf("got the error %v, want %q", err, words)
	}
}

func errorOfChange(res Result, err error) error {
	_, err = ToChange(res, err)
	return err
}

func (w shopWorld) grant(s *Store, k bus.UserKey, request bus.GrantChange) error {
	return errorOfChange(s.GrantAccount(w.t.Context(), "shop", k, request))
}

func (w shopWorld) revoke(s *Store, k bus.UserKey) error {
	return errorOfChange(s.RevokeAccount(w.t.Context(), "shop", k))
}

func (w shopWorld) patch(k bus.UserKey, patch bus.UserPatch) error {
	return errorOfChange(w.Store.PatchUser(w.t.Context(), k, patch))
}

func (w shopWorld) service(name bus.Handle) bus.UserKey {
	w.t.Helper()
	return w.must(w.as(w.olga).CreateService(w.t.Context(), "shop", name, asFull)).NewUser.Key
}

func (w shopWorld) newToken(s *Store, k bus.UserKey, request bus.NewLoginToken) (bus.LoginTokenInfo, error) {
	_, token := record.GenerateLoginToken()
	info, res, err := s.AddLoginToken(w.t.Context(), k, token, request)
	return info, errorOfChange(res, err)
}

func inviteToShop(name bus.Handle) bus.NewInvite {
	return bus.NewInvite{Role: bus.Member, Handle: name, Accounts: []bus.AccountAccess{{Account: "shop", Mode: bus.AccountFull}}}
}

func (w shopWorld) invite(by bus.UserKey, name bus.Handle) bus.InviteCreated {
	w.t.Helper()
	created, err := w.as(by).CreateInvite(w.t.Context(), inviteToShop(name))
	w.must(Result{}, err)
	return created
}

func (w shopWorld) join(created bus.InviteCreated) (bus.UserKey, error) {
	k := newKey(w.t)
	return k, errorOfChange(w.Store.RedeemInvite(w.t.Context(), created.Token, k, ""))
}

// signIn signs k in as a member of group. The group leads owns shop, and staff has full access.
func (w shopWorld) signIn(k bus.UserKey, name bus.Handle, group string) error {
	settings := bus.SSOSettings{Issuer: "https://id.example.org", Client: "unibus", Lasts: 3600, SignIn: 7200, Groups: []bus.SSOGroup{
		{Group: "guests"},
		{Group: "leads", Accounts: []bus.AccountAccess{{Account: "shop", AccountRights: bus.OwnerRights()}}},
		{Group: "staff", Accounts: []bus.AccountAccess{{Account: "shop", Mode: bus.AccountFull}}},
	}}
	if err := errorOfChange(SetSSO(w.t.Context(), w.Store, settings)); err != nil {
		return err
	}

	w.pass(time.Second)
	now := w.State().Now
	token := access.Token{Issuer: settings.Issuer, Client: settings.Client, Subject: string(name), At: now, SignedIn: now, Groups: strings.Fields(group)}
	return errorOfChange(SignIn(w.t.Context(), w.Store, token, k, name, false))
}

func TestOwnerGrantsOnlyTheirAccount(t *testing.T) {
	w := newShopWorld(t)
	olga := w.as(w.olga)

	w.want("", w.grant(olga, w.bob, asSubscriber))
	w.want("", w.revoke(olga, w.bob))
	w.want("", w.grant(olga, w.bob, asFull))
	w.want("an owner of account stats", errorOfChange(olga.GrantAccount(t.Context(), "stats", w.bob, asFull)))
	w.want("default account", w.grant(olga, w.bob, bus.GrantChange{Default: true}))

	// Full access isn't ownership, and a former owner can't even restrict.
	w.want("", w.grant(w.Store, w.olga, asFull))
	w.want("an owner of account shop", w.grant(olga, w.bob, asSubscriber))
	w.want("an owner of account shop", w.revoke(olga, w.bob))
}

func TestOwnerCannotChangeWhoIsAnOwner(t *testing.T) {
	w := newShopWorld(t)
	olga := w.as(w.olga)
	w.want("appoint", w.grant(olga, w.bob, asOwner))
	w.want("who is an owner", w.grant(olga, w.olga, w.until(time.Hour, bus.GrantChange{})))

	w.want("", w.grant(w.Store, w.bob, w.until(time.Hour, asOwner)))
	w.want("who is an owner", w.revoke(olga, w.bob))

	// An owner whose group's ownership is restricted for a while is an owner later.
	gina := newKey(t)
	w.want("", w.signIn(gina, "gina", "leads"))
	w.want("", w.grant(w.Store, gina, w.until(time.Minute, asSubscriber)))
	w.want("who is an owner", w.revoke(olga, gina))
}

func TestRestoredAccessIsNotOwnership(t *testing.T) {
	w := newShopWorld(t)
	w.want("", w.grant(w.Store, w.bob, w.until(time.Hour, asOwner)))
	w.want("", w.revoke(w.Store, w.olga))
	w.pass(time.Hour)

	for _, k := range []bus.UserKey{w.olga, w.bob} {
		w.want("", w.grant(w.Store, k, bus.GrantChange{}))
		if grant, _ := w.user(k).GrantFor("shop", w.State().Now); grant.String() != "full" {
			t.Errorf("%s comes back with %q", w.user(k).Handle, grant)
		}
	}
}

func TestOwnerCannotUndoAnAdmin(t *testing.T) {
	const controlled = "an admin controls"
	w := newShopWorld(t)
	olga := w.as(w.olga)

	w.want("", w.grant(w.Store, w.bob, asFull))
	w.want("", w.grant(olga, w.bob, asSubscriber))
	w.want(controlled, w.grant(olga, w.bob, asFull))
	w.want("", w.revoke(olga, w.bob))
	w.want(controlled, w.grant(olga, w.bob, asSubscriber))
	w.want("delegate", w.grant(olga, w.bob, bus.GrantChange{Delegate: true}))

	w.want("", w.grant(w.Store, w.bob, bus.GrantChange{Delegate: true}))
	w.want("", w.grant(olga, w.bob, w.until(time.Hour, asFull)))
	w.pass(time.Hour)
	w.must(w.Store.ExpireGrants(t.Context(), w.bob))
	w.want("", w.grant(olga, w.bob, asFull))

	// An admin's revocation holds even if an owner was first.
	w.want("", w.revoke(olga, w.bob))
	w.want("", w.revoke(w.Store, w.bob))
	w.want(controlled, w.grant(olga, w.bob, asFull))
}

func TestOwnerCannotLiftADormantRestriction(t *testing.T) {
	w := newShopWorld(t)
	olga, sam := w.as(w.olga), newKey(t)
	w.want("", w.signIn(sam, "sam", "staff"))
	w.want("", w.grant(w.Store, sam, bus.GrantChange{MaxConnections: new(bus.ConnectionLimit(2))}))
	w.want("an admin controls", w.grant(olga, sam, bus.GrantChange{FollowGroups: true}))

	w.want("", w.signIn(sam, "sam", "guests"))
	w.want("an admin controls", w.grant(olga, sam, bus.GrantChange{FollowGroups: true}))
}

// Whatever an owner requests, a user whose grant isn't delegated never gets more than the admin gave.
func TestOwnersRequestsNeverWidenAnAdminsGrant(t *testing.T) {
	for seed := range uint64(60) {
		w, random, sam := newShopWorld(t), rand.New(rand.NewPCG(seed, 0)), newKey(t)
		w.want("", w.signIn(sam, "sam", []string{"staff", "guests"}[seed%2]))
		request := func() bus.GrantChange {
			requests := []bus.GrantChange{
				{},
				asFull, asSubscriber,
				{Rights: new(bus.ReadOnlyRights()), Replace: true},
				{FollowGroups: true},
				{MaxConnections: new(bus.ConnectionLimit(random.IntN(3)))},
			}
			r := requests[random.IntN(len(requests))]
			if random.IntN(2) == 0 && !r.FollowGroups {
				return w.until(time.Duration(1+random.IntN(50))*time.Minute, r)
			}
			return r
		}

		w.want("", w.grant(w.Store, sam, bus.GrantChange{Rights: new(bus.ReadOnlyRights()), MaxConnections: new(bus.ConnectionLimit(2))}))
		for range 20 {
			if random.IntN(8) == 0 {
				w.want("", w.revoke(w.as(w.olga), sam))
			}
			_ = w.grant(w.as(w.olga), sam, request())

			for _, period := range w.user(sam).GrantPeriods("shop", w.State().Now) {
				if period.Mode == bus.AccountFull || period.MaxConnections == 0 || w.user(sam).IsDelegated("shop") {
					t.Fatalf("seed %d: sam has %s", seed, encode(t, w.user(sam).Grants))
				}
			}
		}
	}
}

func TestOwnersLeaveSpaceInARecord(t *testing.T) {
	w := newShopWorld(t)
	var long []string
	for n := range 12 {
		long = append(long, fmt.Sprintf("%s.%d", strings.Repeat("x", 100), n))
	}
	denials := bus.GrantChange{Amend: true, Rights: &bus.AccountRights{Mode: bus.AccountPatterns, Publish: bus.SubjectPatterns{Deny: long}}}

	w.want("", w.grant(w.Store, w.billing, asFull))
	w.want("at most 1 KiB", w.grant(w.as(w.olga), w.billing, denials))
	w.want("", w.grant(w.as(w.olga), w.service("shop-web"), denials))

	for n := range maxDelegatedGrants {
		w.must(w.Store.GrantAccount(t.Context(), bus.AppAccount(fmt.Sprint("a", n)), w.bob, bus.GrantChange{Delegate: true}))
	}
	w.want("no space", w.grant(w.as(w.olga), w.bob, asFull))
}

func TestOwnersGrantsEndWithTheirOwnership(t *testing.T) {
	const tooLong = "cannot grant access beyond that"
	for name, limit := range map[string]func(shopWorld) error{
		"temporary owner": func(w shopWorld) error { return w.grant(w.Store, w.olga, w.until(time.Hour, asOwner)) },
		"expiring user": func(w shopWorld) error {
			return w.patch(w.olga, bus.UserPatch{Expires: true, ExpiresAt: new(w.State().Now.Add(time.Hour))})
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := newShopWorld(t)
			olga, web, earlierInvite := w.as(w.olga), w.service("shop-web"), w.invite(w.olga, "shop-dan")
			end := w.State().Now.Add(time.Hour)
			w.want("", limit(w))

			w.want(tooLong, w.grant(olga, w.bob, asFull))
			w.want("", w.grant(olga, w.bob, w.until(time.Hour, asFull)))
			w.want(tooLong, errorOfChange(olga.CreateService(t.Context(), "shop", "shop-api", asFull)))
			_, err := w.newToken(olga, web, bus.NewLoginToken{Account: "shop", Permanent: true})
			w.want(tooLong, err)
			if token, err := w.newToken(olga, web, bus.NewLoginToken{Account: "shop"}); err != nil || !token.ExpiresAt.Equal(end) {
				t.Errorf("a token with the default lifetime: %+v, %v", token, err)
			}

			for _, created := range []bus.InviteCreated{earlierInvite, w.invite(w.olga, "shop-carol")} {
				k, err := w.join(created)
				w.want("", err)
				if grant, _ := w.user(k).GrantFor("shop", w.State().Now); !sameTime(grant.ExpiresAt, &end) || w.user(k).ExpiresAt != nil {
					t.Errorf("the invited user is %s", encode(t, w.user(k)))
				}
			}
		})
	}
}

func TestGroupOwner(t *testing.T) {
	w, gina := newShopWorld(t), newKey(t)
	w.want("", w.signIn(gina, "gina", "leads staff"))
	w.want("", w.grant(w.as(gina), w.bob, asFull))
	w.want("", errorOfChange(w.as(gina).CreateService(t.Context(), "shop", "shop-web", asFull)))

	carol, err := w.join(w.invite(gina, "shop-carol"))
	w.want("", err)
	if grant, _ := w.user(carol).GrantFor("shop", w.State().Now); !sameTime(grant.ExpiresAt, w.user(gina).ExpiresAt) {
		t.Errorf("the invited user has access until %v", grant.ExpiresAt)
	}
	forever := bus.GrantChange{Expires: true}
	w.want("with your session", w.grant(w.as(gina), carol, forever))
	w.want("", w.grant(w.as(w.olga), carol, forever))

	w.want("would remain an owner", w.grant(w.Store, gina, asFull))
	w.want("", w.grant(w.Store, gina, bus.GrantChange{MaxConnections: new(bus.ConnectionLimit(5))}))
	if w.owns(gina) {
		t.Error("a restricted member of the group is an owner")
	}
	w.want("be an owner", w.grant(w.Store, gina, bus.GrantChange{MaxConnections: new(bus.ConnectionLimit(0))}))
	w.want("", w.grant(w.Store, gina, bus.GrantChange{FollowGroups: true}))
	if !w.owns(gina) {
		t.Error("following the groups doesn't restore the ownership")
	}
}

func TestHomeUserStaysConfined(t *testing.T) {
	const confined = "with the home account shop"
	w, ctx := newShopWorld(t), t.Context()
	web := w.service("shop-web")
	carol, err := w.join(w.invite(w.olga, "shop-carol"))
	w.want("", err)
	storeRecord(t, w.Memory, access.RoomKey("ops"), bus.Room{V: bus.RoomVersion, ID: "ops", Status: bus.RoomActive, Creator: w.ann})

	rotated := newKey(t)
	w.must(w.as(carol).RotateUser(ctx, carol, rotated))
	for _, k := range []bus.UserKey{web, rotated} {
		w.want(confined, errorOfChange(w.Store.GrantAccount(ctx, "stats", k, asFull)))
		w.want(confined, w.grant(w.Store, k, asOwner))
		w.want(confined, w.patch(k, bus.UserPatch{Role: new(bus.Auditor)}))
		w.want(confined, w.patch(k, bus.UserPatch{NoDefaultAccount: true}))
		w.want(confined, w.patch(k, bus.UserPatch{Home: "stats"}))
		w.want(confined, errorOfChange(w.Store.AdmitMember(ctx, "ops", k, bus.MemberGrant{Role: bus.Reader})))
		w.want(confined, errorOfChange(w.Store.CreateRoom(ctx, "own", k, bus.RoomOptions{})))
		_, err := w.Store.PreviewGrant("stats", k, asFull)
		w.want(confined, err)
	}
	_, err = w.newToken(w.Store, web, bus.NewLoginToken{Account: "shop", Leaf: true})
	w.want(confined, err)
	w.want("can't use single sign-on", w.signIn(rotated, "shop-carol", "staff"))

	w.want("", w.patch(rotated, bus.UserPatch{NoHome: true}))
	w.want("", errorOfChange(w.Store.GrantAccount(ctx, "stats", rotated, asFull)))
}

func TestHandingOverAService(t *testing.T) {
	w, ctx := newShopWorld(t), t.Context()
	home, token := bus.UserPatch{Home: "shop"}, bus.NewLoginToken{Account: "shop"}
	w.want("", w.grant(w.Store, w.billing, asFull))
	w.must(w.Store.GrantAccount(ctx, "stats", w.billing, asFull))
	_, err := w.newToken(w.as(w.olga), w.billing, token)
	w.want("only for the services of account shop", err)

	w.want("disabled key", w.patch(w.billing, home))
	w.want("", w.patch(w.billing, bus.UserPatch{DisableKey: true}))
	w.want("access to account stats", w.patch(w.billing, home))
	w.must(w.Store.RevokeAccount(ctx, "stats", w.billing))
	forRooms := w.createToken(w.Store, bus.NewLoginToken{})
	w.want("for rooms", w.patch(w.billing, home))
	w.must(w.Store.RevokeLoginToken(ctx, w.billing, forRooms))

	w.want("", w.patch(w.billing, home))
	_, err = w.newToken(w.as(w.olga), w.billing, token)
	w.want("", err)
	if !w.user(w.billing).IsDelegated("shop") {
		t.Error("the grant isn't delegated")
	}
}

func TestNamesOfHomeUsers(t *testing.T) {
	w, ctx := newShopWorld(t), t.Context()
	olga := w.as(w.olga)
	w.must(w.Store.GrantAccount(ctx, "shop-eu", w.bob, asFull))
	w.member("shop-outsider")
	_, err := w.Store.CreateInvite(ctx, bus.NewInvite{Role: bus.Member, Handle: "shop-reserved"})
	w.want("", err)
	_, err = w.Store.CreateInvite(ctx, bus.NewInvite{Role: bus.Member, Reusable: &bus.InviteReuse{MaxUses: 2, Handles: "shop-till*"}})
	w.want("", err)

	for _, name := range []bus.Handle{"alice", "shop-", "shop-eu-web", "shop-outsider", "shop-reserved", "shop-till1"} {
		want := fmt.Sprintf("handle %s is taken", name)
		if len(name) <= len("shop-") {
			want = "the username of a service or invited user of account shop must start with shop-"
		}
		_, inviteErr := olga.CreateInvite(ctx, inviteToShop(name))
		_, previewErr := olga.PreviewService(ctx, "shop", name, asFull)
		for _, err := range []error{inviteErr, previewErr, errorOfChange(olga.CreateService(ctx, "shop", name, asFull))} {
			if fmt.Sprint(err) != want {
				t.Errorf("the name %s: got %v, want %q", name, err, want)
			}
		}
	}
}

func TestCreatingAServiceTwiceChangesNothing(t *testing.T) {
	w := newShopWorld(t)
	web := w.service("shop-web")
	before := encode(t, w.user(web))
	if u := w.user(web); !u.KeyDisabled || !u.Machine || u.Home != "shop" || !u.IsDelegated("shop") {
		t.Errorf("the service is %s", before)
	}

	res := w.must(w.as(w.olga).CreateService(t.Context(), "shop", "shop-web", asSubscriber))
	if after := encode(t, w.user(web)); !res.Already || string(after) != string(before) {
		t.Errorf("%s: the service is now %s", res.What, after)
	}
	w.want("an owner of account shop", errorOfChange(w.as(w.bob).CreateService(t.Context(), "shop", "shop-web", asFull)))
}

func TestAccountHasLimitedHomeUsersAndInvites(t *testing.T) {
	w, ctx := newShopWorld(t), t.Context()
	var open bus.InviteCreated
	for n := range record.MaxHomeInvites {
		open = w.invite(w.olga, bus.Handle(fmt.Sprint("shop-p", n)))
	}
	_, err := w.as(w.olga).CreateInvite(ctx, inviteToShop("shop-more"))
	w.want("100 invites", err)

	var last bus.UserKey
	for n := range record.MaxHomeUsers {
		last = w.service(bus.Handle(fmt.Sprint("shop-s", n)))
	}
	w.want("200 services", errorOfChange(w.as(w.olga).CreateService(ctx, "shop", "shop-more", asFull)))
	_, err = w.join(open)
	w.want("200 services", err)

	w.must(w.Store.RevokeUser(ctx, last))
	w.service("shop-more")
}

func TestOwnersInviteGivesOnlyTheirAccount(t *testing.T) {
	w := newShopWorld(t)
	storeRecord(t, w.Memory, access.RoomKey("ops"), bus.Room{V: bus.RoomVersion, ID: "ops", Status: bus.RoomActive, Creator: w.olga})
	stats := bus.AccountAccess{Account: "stats", Mode: bus.AccountFull}
	for name, edit := range map[string]func(*bus.NewInvite){
		"no account":      func(i *bus.NewInvite) { i.Accounts = nil },
		"another account": func(i *bus.NewInvite) { i.Accounts[0], i.Handle = stats, "stats-carol" },
		"two accounts":    func(i *bus.NewInvite) { i.Accounts = append(i.Accounts, stats) },
		"an owner":        func(i *bus.NewInvite) { i.Accounts[0].Owner = true },
		"an auditor":      func(i *bus.NewInvite) { i.Role = bus.Auditor },
		"a room":          func(i *bus.NewInvite) { i.Rooms = []bus.InvitedRoom{{Room: "ops", Role: bus.Reader}} },
		"no name":         func(i *bus.NewInvite) { i.Handle = "" },
		"reusable":        func(i *bus.NewInvite) { i.Handle, i.Reusable = "", &bus.InviteReuse{MaxUses: 2, Handles: "shop-*"} },
	} {
		request := inviteToShop("shop-carol")
		edit(&request)
		if _, err := w.as(w.olga).CreateInvite(t.Context(), request); err == nil {
			t.Errorf("an owner creates an invite with %s", name)
		}
	}

	byAdmin := w.invite(w.ann, "carol")
	_, _, err := w.as(w.olga).WithdrawInvite(t.Context(), byAdmin.ID)
	w.want("no invite "+byAdmin.ID, err)
	_, _, err = w.as(w.olga).WithdrawInvite(t.Context(), w.invite(w.olga, "shop-carol").ID)
	w.want("", err)
}

func TestInviteNeedsUninterruptedOwnership(t *testing.T) {
	for name, c := range map[string]struct {
		meanwhile func(shopWorld)
		isValid   bool
	}{
		"a new limit": {func(w shopWorld) {
			w.want("", w.grant(w.Store, w.olga, bus.GrantChange{MaxConnections: new(bus.ConnectionLimit(5))}))
		}, true},
		"a promotion to admin": {func(w shopWorld) { w.want("", w.patch(w.olga, bus.UserPatch{Role: new(bus.Admin)})) }, true},
		"a demotion at the same instant": {func(w shopWorld) {
			w.want("", w.grant(w.Store, w.olga, asFull))
			w.want("", w.grant(w.Store, w.olga, asOwner))
		}, false},
		"an expiry that nobody recorded": {func(w shopWorld) {
			w.want("", w.grant(w.Store, w.olga, w.until(time.Hour, asOwner)))
			w.pass(time.Hour)
			w.want("", w.grant(w.Store, w.olga, asOwner))
		}, false},
		"a suspension": {func(w shopWorld) {
			w.pass(time.Second)
			w.must(w.Store.SuspendUser(t.Context(), w.olga))
			w.must(w.Store.ResumeUser(t.Context(), w.olga))
		}, false},
	} {
		w := newShopWorld(t)
		created := w.invite(w.olga, "shop-carol")
		c.meanwhile(w)
		if _, err := w.join(created); (err == nil) != c.isValid {
			t.Errorf("joining after %s: %v", name, err)
		}
		if _, err := w.join(w.invite(w.olga, "shop-dan")); err != nil {
			t.Errorf("a new invite after %s: %v", name, err)
		}
	}
}

func TestOwnerManagesOnlyTheAccountsLogins(t *testing.T) {
	w, ctx := newShopWorld(t), t.Context()
	olga, web := w.as(w.olga), w.service("shop-web")
	w.must(w.Store.SetIssuer(ctx, "prod", bus.IssuerSettings{URL: "https://kubernetes.example"}, false))
	rule := func(account bus.AppAccount) bus.WorkloadRule {
		return bus.WorkloadRule{Issuer: "prod", Account: account, Claims: []bus.Claim{{Name: "sub", Value: "web"}}}
	}
	rotate := func(k bus.UserKey, id, secret string) error {
		return errorOfChange(olga.RotateLoginToken(ctx, k, id, bus.TokenRotation{Secret: secret, Overlap: new(time.Duration(0))}))
	}

	own, err := w.newToken(olga, web, bus.NewLoginToken{Account: "shop"})
	w.want("", err)
	w.want("", rotate(web, own.ID, bus.NewSuccessorToken(own.ID)))
	w.want("", errorOfChange(olga.SetWorkloadLogin(ctx, web, "k8s", rule("shop"), false)))
	w.want("", errorOfChange(olga.RevokeWorkloadLogin(ctx, web, "k8s")))

	// billing serves two accounts.
	for _, account := range []bus.AppAccount{"shop", "stats"} {
		w.must(w.Store.GrantAccount(ctx, account, w.billing, asFull))
		w.must(w.Store.SetWorkloadLogin(ctx, w.billing, string(account), rule(account), false))
	}
	inShop, inStats := w.createToken(w.Store, bus.NewLoginToken{Account: "shop"}), w.createToken(w.Store, bus.NewLoginToken{Account: "stats"})
	leaf := w.createToken(w.Store, bus.NewLoginToken{Account: "shop", Leaf: true})

	w.want("no login token", errorOfChange(olga.RevokeLoginToken(ctx, w.billing, inStats)))
	w.want("no login token", rotate(w.billing, inStats, bus.NewSuccessorToken(inStats)))
	w.want("has no workload login", errorOfChange(olga.RevokeWorkloadLogin(ctx, w.billing, "stats")))
	w.want("only for the services", rotate(w.billing, inShop, bus.NewSuccessorToken(inShop)))
	w.want("only for the services", errorOfChange(olga.SetWorkloadLogin(ctx, w.billing, "stats", rule("shop"), true)))
	w.want("leaf node", errorOfChange(olga.RevokeLoginToken(ctx, w.billing, leaf)))
	w.want("leaf node", w.revoke(olga, w.billing))
	w.want("", errorOfChange(olga.RevokeLoginToken(ctx, w.billing, inShop)))
	w.want("", errorOfChange(olga.RevokeWorkloadLogin(ctx, w.billing, "shop")))
	w.want("an owner of account stats", errorOfChange(olga.KickInAccount(ctx, "stats", w.billing, "", 0)))
}

func TestOwnerLearnsNothingOutsideTheAccount(t *testing.T) {
	w, ctx := newShopWorld(t), t.Context()
	foreign := w.must(w.Store.CreateService(ctx, "stats", "stats-web", asFull)).NewUser.Key
	suspended := w.member("sue")
	w.must(w.Store.SuspendUser(ctx, suspended))
	for _, k := range []bus.UserKey{foreign, suspended, newKey(t)} {
		_, tokenErr := w.newToken(w.as(w.olga), k, bus.NewLoginToken{Account: "shop"})
		workloadErr := errorOfChange(w.as(w.olga).RevokeWorkloadLogin(ctx, k, "k8s"))
		for _, err := range []error{w.grant(w.as(w.olga), k, asFull), w.revoke(w.as(w.olga), k), tokenErr, workloadErr} {
			w.want("no user "+k.NKey(), err)
		}
	}

	// ann is an admin who uses both accounts, and has created tokens for both.
	for _, account := range []bus.AppAccount{"shop", "stats"} {
		for _, k := range []bus.UserKey{w.ann, w.billing} {
			w.must(w.Store.GrantAccount(ctx, account, k, bus.GrantChange{Default: true}))
			_, err := w.newToken(w.as(w.ann), k, bus.NewLoginToken{Account: account})
			w.want("", err)
		}
	}
	view := access.UserAccessIn(w.State(), w.user(w.ann), "shop")
	view.Seen = access.CredentialsIn(w.State(), access.SeenBy(w.State(), w.ann), "shop")
	encoded, _ := json.Marshal(view)
	if text := string(encoded); strings.Contains(text, "stats") || strings.Contains(text, "admin") || len(view.Seen.Tokens) != 1 {
		t.Errorf("an owner sees %s", text)
	}
}

func TestFormerOwnerIsReported(t *testing.T) {
	for name, leave := range map[string]func(shopWorld){
		"demoted": func(w shopWorld) { w.want("", w.grant(w.Store, w.olga, asFull)) },
		"revoked": func(w shopWorld) { w.must(w.Store.RevokeUser(t.Context(), w.olga)) },
		"expired": func(w shopWorld) {
			w.want("", w.grant(w.Store, w.olga, w.until(time.Minute, asOwner)))
			w.pass(time.Minute)
		},
		"left the group": func(w shopWorld) {
			w.want("", w.signIn(w.olga, "olga", "leads"))
			w.want("", w.grant(w.Store, w.olga, bus.GrantChange{FollowGroups: true}))
			w.want("", w.signIn(w.olga, "olga", "guests"))
		},
	} {
		w := newShopWorld(t)
		wantReport := func(when, want string) {
			var got string
			for _, d := range FormerOwners(w.State(), "") {
				got += fmt.Sprintf("%s in %s: %d tokens, %s", d.User.Handle, d.Account, len(d.Left.Tokens), d.Left.UnmarkedUsers)
			}
			if got != want {
				t.Errorf("%s, %s: the report is %q, want %q", name, when, got, want)
			}
		}
		_, err := w.newToken(w.as(w.olga), w.service("shop-web"), bus.NewLoginToken{Account: "shop", Permanent: true})
		w.want("", err)
		_, err = w.join(w.invite(w.olga, "shop-carol"))
		w.want("", err)
		wantReport("before", "")

		leave(w)
		w.pass(record.FormerOwnerPeriod - time.Second)
		wantReport("afterwards", "olga in shop: 1 tokens, [shop-carol]")
		w.pass(time.Second)
		wantReport("a month later", "")
	}
}

func TestOwnershipClosesNoConnection(t *testing.T) {
	w := newShopWorld(t)
	accountTag := func() string {
		whole, _ := w.State().Access(w.olga)
		scoped, _ := whole.ForLogin(access.Login{Account: "shop"}, w.State().Now)
		return scoped.Tags()[1] // the first has the record's revision
	}
	before := accountTag()
	w.want("", w.grant(w.Store, w.olga, asFull))
	if after := accountTag(); after != before || !strings.Contains(after, "shop") {
		t.Errorf("the session's tag was %s, and is %s", before, after)
	}
}

func TestOwnersWaitForLevel13(t *testing.T) {
	w, ctx := shopWorld{secretsWorld: newSecretsWorld(t)}, t.Context()
	w.Level = stream.Level12
	w.want("", w.grant(w.Store, w.billing, asFull))
	homeInvite, ownerInvite := inviteToShop("shop-carol"), inviteToShop("carol")
	homeInvite.Home, ownerInvite.Accounts[0].Owner = "shop", true
	_, homeErr := w.Store.CreateInvite(ctx, homeInvite)
	_, ownerErr := w.Store.CreateInvite(ctx, ownerInvite)
	_, previewErr := w.Store.PreviewGrant("shop", w.ann, asOwner)

	for name, err := range map[string]error{
		"an owner":          w.grant(w.Store, w.ann, asOwner),
		"its preview":       previewErr,
		"a delegated grant": w.grant(w.Store, w.billing, bus.GrantChange{Delegate: true}),
		"a home":            w.patch(w.billing, bus.UserPatch{Home: "shop", DisableKey: true}),
		"a service":         errorOfChange(w.Store.CreateService(ctx, "shop", "shop-web", asFull)),
		"a home invite":     homeErr,
		"an owner's invite": ownerErr,
		"a group of owners": w.signIn(newKey(t), "gina", "leads"),
	} {
		if reason, _ := bus.ReasonOf(err); reason != bus.ReasonOwnersNeedUpgrade {
			t.Errorf("%s at level 12: %v", name, err)
		}
	}
}
