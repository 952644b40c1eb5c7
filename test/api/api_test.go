package api

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/sig"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/test/cluster"
	"unibus.internal/test/openapi"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// TestAPI calls every route of the API on a live cluster. Each response must match the OpenAPI document that
// the node serves. The check that every route was called cannot run alone.
func TestAPI(t *testing.T) {
	tier.Quick(t, tier.Race)
	t.Parallel()
	a := newAPIWorld(t, cluster.Options{Accounts: []string{"shop"}})
	for _, s := range []struct {
		name string
		test func(*testing.T)
	}{
		{"user actions take effect", a.testUserActionsTakeEffect},
		{"invite creates one user", a.testInviteCreatesOneUser},
		{"reusable invite creates several", a.testReusableInvite},
		{"grants and login tokens", a.testGrantsAndTokens},
		{"issuers and workload logins", a.testWorkloadLogins},
		{"services", a.testServices},
		{"room lifecycle", a.testRoomLifecycle},
		{"single sign on provider", a.testSingleSignOnProvider},
		{"hook lifecycle", a.testHookLifecycle},
		{"forwarder cursor is private", a.testForwarderCursorIsPrivate},
		{"access requests need approval", a.testAccessRequestsNeedApproval},
		{"epoch needs valid roster", a.testEpochNeedsValidRoster},
		{"file routes are documented", a.testFileRoutesAreDocumented},
		{"user rotates own key", a.testUserRotatesOwnKey},
		{"changes are audited", a.testChangesAreAudited},
		{"list and kick connections", a.testListAndKickConnections},
		{"diagnosis is for admins and the user", a.testDiagnosisIsForAdminsAndTheUser},
		{"each node lists all nodes", a.testEachNodeListsAllNodes},
		{"batch checks each request", a.testBatchChecksEachRequest},
		{"pagination lists each user once", a.testPaginationListsEachUserOnce},
		{"conflicting changes all apply", a.testConflictingChangesAllApply},
		{"stale if match is rejected", a.testStaleIfMatchIsRejected},
		{"member gets forbidden or not found", a.testMemberGetsForbiddenOrNotFound},
		{"ambiguous requests are rejected", a.testAmbiguousRequestsAreRejected},
		{"presence is for owners", a.testPresenceIsForOwners},
		{"queue routes are documented", a.testQueueRoutesAreDocumented},
		{"one 401", a.checkUniform401},
		{"HTTP/2", a.http2},
		{"rate limit is per user", a.testRateLimitIsPerUser},
		{"every route was called", a.testEveryRouteWasCalled},
	} {
		if !t.Run(s.name, s.test) {
			t.FailNow()
		}
	}
}

// Many changes that exclude each other all take effect, although they are requested at
// the same moment. Each write here requires that no other membership of the owner has
// changed.
func (a *apiWorld) testConflictingChangesAllApply(t *testing.T) {
	var asking sync.WaitGroup
	many := 100
	if cluster.Full {
		many = 190 // one key may send 200 requests at once
	}
	const node = 2 // the earlier steps have used up part of that rate limit on n1
	for n := range many {
		asking.Go(func() {
			body, _ := json.Marshal(jsonObject{"room": fmt.Sprintf("crowd-%d", n), "owner": "bob"})
			request := team.Request{Method: "POST", Path: "/v1/rooms", Body: body}
			r, err := a.API(node, a.Admin).Send(t.Context(), request)
			for began := time.Now(); err == nil && r.IsRetryable(request.Method) && time.Since(began) < cluster.Patience; {
				t.Logf("room %d has changed nothing, and is sent again: %s", n, r)
				r, err = a.API(node, a.Admin).Send(t.Context(), request)
			}
			if err != nil || r.Status != http.StatusCreated {
				t.Errorf("room %d: %v %v", n, r, err)
			}
		})
	}
	asking.Wait()
}

// An admin configures the OIDC provider. Any client can discover where to sign in, and an unreachable provider
// is not reported as a denial.
func (a *apiWorld) testSingleSignOnProvider(t *testing.T) {
	a.AdminClient.Want(t, http.StatusCreated, "POST", "/v1/rooms", jsonObject{"room": "company"})
	set := func(issuer string, room string) jsonObject {
		return jsonObject{"sso": jsonObject{
			"issuer": issuer, "client": "unibus", "lasts_seconds": 3600, "sign_in_seconds": 7200,
			"groups": []jsonObject{{"group": "oncall", "rooms": []jsonObject{{"room": room, "role": "reader"}}}},
		}}
	}
	nobody := fmt.Sprintf("http://127.0.0.1:%d", cluster.FreePort(t))
	a.As(a.Alice).Want(t, http.StatusForbidden, "GET", "/v1/sso", nil)
	a.As(a.Alice).Want(t, http.StatusForbidden, "PUT", "/v1/sso", set(nobody, "company"))
	a.AdminClient.Want(t, http.StatusBadRequest, "PUT", "/v1/sso", set("http://id.example.org", "company"))
	a.AdminClient.Want(t, http.StatusNotFound, "PUT", "/v1/sso", set(nobody, "nowhere"))
	if c := a.AdminClient.MustChange(t, "PUT", "/v1/sso", set(nobody, "company")); c.Already {
		t.Errorf("a new provider: %+v", c)
	}
	if c := a.AdminClient.MustChange(t, "PUT", "/v1/sso", set(nobody, "company")); !c.Already {
		t.Errorf("the same provider: %+v", c)
	}
	var out struct{ SSO bus.SSO }
	a.AdminClient.Want(t, 200, "GET", "/v1/sso", nil).Decode(t, &out)
	if out.SSO.Issuer != nobody || len(out.SSO.Groups) != 1 || out.SSO.ChangedBy != a.Admin.Key().NKey() {
		t.Errorf("%+v", out.SSO)
	}
	a.As(a.Alice).Want(t, http.StatusServiceUnavailable, "POST", "/v1/enroll", jsonObject{"id_token": "a.b.c"})
	trial := set(nobody, "company")
	trial["id_token"] = "a.b.c"
	a.As(a.Alice).Want(t, http.StatusForbidden, "POST", "/v1/sso/test", trial)
	var tested struct{ Test struct{ Rejected string } }
	if a.AdminClient.Want(t, http.StatusOK, "POST", "/v1/sso/test", trial).Decode(t, &tested); tested.Test.Rejected == "" {
		t.Error("a test accepts a malformed token")
	}
	a.AdminClient.MustChange(t, "PUT", "/v1/sso",
		jsonObject{"sso": jsonObject{
			"issuer": "", "client": "", "lasts_seconds": 0, "sign_in_seconds": 0,
			"groups": []jsonObject{},
		}})
	a.As(a.Alice).Want(t, http.StatusUnauthorized, "POST", "/v1/enroll", jsonObject{"id_token": "a.b.c"})
}

// Every action on a user takes effect and shows in the user's record. A repeated
// action answers "already".
func (a *apiWorld) testUserActionsTakeEffect(t *testing.T) {
	var out struct{ User bus.UserDetail }
	a.As(a.Alice).Want(t, 200, "GET", "/v1/me", nil).Decode(t, &out)
	if me := out.User; me.SignPub != a.Alice.Key() || me.Handle != "alice" || me.Role != bus.Member || me.Rooms == nil {
		t.Errorf("me: %+v", me)
	}
	a.AdminClient.Want(t, 200, "GET", "/v1/names", nil)
	a.As(a.Alice).Want(t, http.StatusForbidden, "GET", "/v1/names", nil)
	again := a.AdminClient.Want(t, http.StatusConflict, "POST", "/v1/users",
		jsonObject{"sign_pub": a.Alice.Key().Hex(), "handle": "other", "role": "admin"})
	if !strings.Contains(again.String(), "already registered") {
		t.Errorf("add again: %s", again)
	}

	carol := a.Add(t, "carol")
	state := func(want bus.Status) {
		t.Helper()
		var out struct{ User bus.UserDetail }
		a.AdminClient.Want(t, 200, "GET", "/v1/users/carol", nil).Decode(t, &out)
		if out.User.Status != want {
			t.Errorf("carol is %s, want %s", out.User.Status, want)
		}
	}
	for _, step := range []struct {
		verb string
		then bus.Status
	}{{"suspend", bus.Suspended}, {"resume", bus.Active}, {"revoke", bus.Revoked}} {
		if c := a.AdminClient.MustChange(t, "POST", "/v1/users/carol/"+step.verb, nil); c.Already {
			t.Errorf("%s: %+v", step.verb, c)
		}
		state(step.then)
		if c := a.AdminClient.MustChange(t, "POST", "/v1/users/"+carol.Key().Hex()+"/"+step.verb, nil); !c.Already ||
			!strings.HasPrefix(c.What, "already_") {
			t.Errorf("%s again: %+v", step.verb, c)
		}
	}
	a.As(carol).Want(t, http.StatusUnauthorized, "GET", "/v1/me", nil)
	a.AdminClient.MustChange(t, "POST", "/v1/users/carol/keep-secrets", nil)

	dave := a.Add(t, "dave")
	a.AdminClient.MustChange(t, "PATCH", "/v1/users/dave",
		jsonObject{"handle": "david", "role": "admin", "expires_at": time.Now().Add(time.Hour).UTC()})
	a.As(dave).Want(t, 200, "GET", "/v1/users", nil)
	a.AdminClient.MustChange(t, "PATCH", "/v1/users/david", jsonObject{"role": "member", "expires_at": nil})
	a.AdminClient.Want(t, 200, "GET", "/v1/users/david", nil).Decode(t, &out)
	if out.User.Role != bus.Member || out.User.ExpiresAt != nil {
		t.Errorf("david: %+v", out.User)
	}

	k := bus.EncryptionKey{N: 1, Public: make([]byte, bus.EncryptionKeySize), CreatedAt: time.Now().UTC().Truncate(time.Millisecond)}
	k.Signature, _ = a.Alice.Sign(k.SignedBytes(a.Alice.Key()))
	a.As(a.Alice).MustChange(t, "PUT", "/v1/me/encryption-key", k)
	a.As(a.Bob).Want(t, http.StatusBadRequest, "PUT", "/v1/me/encryption-key", k) // not signed by bob
	a.As(a.Bob).Want(t, 200, "GET", "/v1/users/alice", nil).Decode(t, &out)
	if out.User.EncryptionKey == nil || !bytes.Equal(out.User.EncryptionKey.Public, k.Public) {
		t.Errorf("bob does not see alice's key: %+v", out.User)
	}
	a.As(a.Bob).Want(t, 200, "GET", "/v1/me/budget", nil)
	a.As(a.Bob).Want(t, 200, "GET", "/v1/revisions", nil)
	a.As(a.Alice).Want(t, 200, "GET", "/v1/users/alice/credentials", nil)
	var x struct{ Access bus.AccessInfo }
	a.As(a.Alice).Want(t, 200, "GET", "/v1/users/alice/access", nil).Decode(t, &x)
	if !x.Access.Admitted || len(x.Access.Subscribe) == 0 {
		t.Errorf("access: %+v", x)
	}
}

// A reusable invite creates users up to its limit, and can be withdrawn with them.
func (a *apiWorld) testReusableInvite(t *testing.T) {
	var made struct{ Invite bus.InviteCreated }
	reusable := jsonObject{"max_uses": 1, "handles": "host-*"}
	a.AdminClient.Want(t, http.StatusBadRequest, "POST", "/v1/invites", jsonObject{"role": "admin", "reusable": reusable})
	a.AdminClient.Want(t, http.StatusCreated, "POST", "/v1/invites", jsonObject{"role": "member", "reusable": reusable}).Decode(t, &made)
	host := a.As(team.NewPerson(t, "host"))
	token := jsonObject{"token": made.Invite.Token}
	path := "/v1/invites/" + made.Invite.ID
	host.Want(t, http.StatusCreated, "POST", "/v1/enroll", token)
	host.Want(t, http.StatusOK, "POST", "/v1/enroll", token)
	a.As(team.NewPerson(t, "late")).Want(t, http.StatusConflict, "POST", "/v1/enroll", token)
	host.Want(t, http.StatusForbidden, "POST", path+"/renew", jsonObject{})
	a.AdminClient.Want(t, http.StatusOK, "POST", path+"/renew", jsonObject{"max_uses": 2})
	a.As(team.NewPerson(t, "old")).Want(t, http.StatusUnauthorized, "POST", "/v1/enroll", token)
	for _, action := range []string{"/take-over", "/revoke-users"} {
		host.Want(t, http.StatusForbidden, "POST", path+action, nil)
		a.AdminClient.Want(t, http.StatusNotFound, "POST", "/v1/invites/0123456789abcdef"+action, nil)
		a.AdminClient.Want(t, http.StatusOK, "POST", path+action, nil)
	}
	host.Want(t, http.StatusUnauthorized, "GET", "/v1/me", nil)
	a.As(team.NewPerson(t, "later")).Want(t, http.StatusUnauthorized, "POST", "/v1/enroll", token)
}

// An admin grants an account, and its user creates a token for it. Others see neither.
func (a *apiWorld) testGrantsAndTokens(t *testing.T) {
	user := a.As(a.Add(t, "shopper"))
	const grant, tokens = "/v1/users/shopper/grants/shop", "/v1/users/shopper/tokens"
	user.Want(t, http.StatusConflict, "POST", tokens, jsonObject{"app_account": "shop"})
	a.AdminClient.Want(t, http.StatusBadRequest, "PUT", grant, jsonObject{"rights": jsonObject{"mode": "patterns"}})
	a.AdminClient.Want(t, http.StatusConflict, "PUT", grant, jsonObject{"rights": jsonObject{"mode": "patterns", "subscribe": jsonObject{"allow": []string{"a"}}}})
	a.AdminClient.Want(t, http.StatusConflict, "POST", grant+"/preview", jsonObject{"max_connections": 2})
	a.AdminClient.Want(t, http.StatusOK, "POST", grant+"/preview", jsonObject{"rights": jsonObject{"mode": "full"}, "max_connections": 2})
	user.Want(t, http.StatusForbidden, "POST", grant+"/preview", jsonObject{})
	a.AdminClient.Want(t, http.StatusOK, "POST", "/v1/access/preview", jsonObject{})
	a.AdminClient.Want(t, http.StatusBadRequest, "POST", "/v1/access/preview", jsonObject{"changes": []any{jsonObject{"action": "patch_user"}}})
	user.Want(t, http.StatusForbidden, "POST", "/v1/access/preview", jsonObject{})
	a.AdminClient.MustChange(t, "PUT", grant, jsonObject{"rights": jsonObject{"mode": "subscribe-only"}})
	user.Want(t, http.StatusBadRequest, "POST", tokens, jsonObject{})
	var made struct{ Token bus.LoginTokenCreated }
	user.Want(t, http.StatusCreated, "POST", tokens, jsonObject{"app_account": "shop"}).Decode(t, &made)
	if end := made.Token.ExpiresAt; end == nil || end.Sub(made.Token.CreatedAt) != bus.DefaultLoginTokenTTL {
		t.Errorf("a token without a lifetime expires at %v", end)
	}
	for _, path := range []string{"/v1/grants", "/v1/tokens", "/v1/users/shopper"} {
		const account = `"app_account":"shop"`
		own := user.Want(t, http.StatusOK, "GET", path, nil)
		foreign := a.As(a.Bob).Want(t, http.StatusOK, "GET", path, nil)
		if text := string(own.Body); !strings.Contains(text, account) || strings.Contains(text, "sha256") || strings.Contains(text, "ubt_") {
			t.Errorf("%s for its user: %s", path, own)
		}
		if strings.Contains(string(foreign.Body), account) {
			t.Errorf("%s for somebody else: %s", path, foreign)
		}
	}
	for _, path := range []string{"/v1/app-streams", "/v1/app-consumers", "/v1/attention"} {
		user.Want(t, http.StatusOK, "GET", path, nil)
	}
	user.Want(t, http.StatusForbidden, "GET", "/v1/app-streams?app_account=shop", nil)
	var own, foreign bus.AppAccountList
	user.Want(t, http.StatusOK, "GET", "/v1/app-accounts", nil).Decode(t, &own)
	a.As(a.Bob).Want(t, http.StatusOK, "GET", "/v1/app-accounts", nil).Decode(t, &foreign)
	if len(own.Accounts) != 1 || len(foreign.Accounts) != 0 {
		t.Errorf("the user of an account sees %+v, and somebody else %+v", own, foreign)
	}
	rotate := "/v1/tokens/" + made.Token.ID + "/rotate"
	a.As(a.Bob).Want(t, http.StatusNotFound, "POST", rotate, jsonObject{})
	a.AdminClient.Want(t, http.StatusForbidden, "POST", rotate, jsonObject{}) // a person's token
	user.Want(t, http.StatusBadRequest, "POST", rotate, jsonObject{"secret": made.Token.Token})
	user.Want(t, http.StatusOK, "POST", rotate, jsonObject{"overlap_seconds": 60})
	user.Want(t, http.StatusConflict, "POST", rotate, jsonObject{})
	user.Want(t, http.StatusForbidden, "GET", "/v1/departed-users", nil)
	a.AdminClient.Want(t, http.StatusOK, "GET", "/v1/departed-users", nil)
	a.AdminClient.Want(t, http.StatusConflict, "POST", "/v1/users/shopper/keep-secrets", nil)
	a.As(a.Bob).Want(t, http.StatusNotFound, "DELETE", "/v1/tokens/"+made.Token.ID, nil)
	user.MustChange(t, "DELETE", "/v1/tokens/"+made.Token.ID, nil)
	a.AdminClient.MustChange(t, "DELETE", grant, nil)
}

func (a *apiWorld) testPresenceIsForOwners(t *testing.T) {
	alice, bob := a.As(a.Alice), a.As(a.Bob)
	alice.Want(t, http.StatusCreated, "POST", "/v1/rooms", jsonObject{"room": "hosts"})
	a.AdminClient.MustChange(t, "PUT", "/v1/rooms/hosts/members/bob", jsonObject{"role": "writer"})
	alice.Want(t, http.StatusOK, "GET", "/v1/rooms/hosts/presence", nil)
	bob.Want(t, http.StatusForbidden, "GET", "/v1/rooms/hosts/presence", nil)
	var responders struct{ Machines []jsonObject }
	bob.Want(t, http.StatusOK, "GET", "/v1/rooms/hosts/responders?topic=ping", nil).Decode(t, &responders)
	if len(responders.Machines) != 0 {
		t.Errorf("people are listed as machines: %v", responders.Machines)
	}
	bob.Want(t, http.StatusBadRequest, "GET", "/v1/rooms/hosts/responders", nil)
	alice.MustChange(t, "DELETE", "/v1/rooms/hosts", nil)
	alice.Want(t, http.StatusConflict, "GET", "/v1/rooms/hosts/presence", nil)
}

// An invite creates one user, with the key that redeems it.
func (a *apiWorld) testInviteCreatesOneUser(t *testing.T) {
	a.AdminClient.Want(t, http.StatusCreated, "POST", "/v1/rooms", jsonObject{"room": "welcome"})
	invite := func(body jsonObject) (made struct{ Invite bus.InviteCreated }) {
		a.AdminClient.Want(t, http.StatusCreated, "POST", "/v1/invites", body).Decode(t, &made)
		return made
	}
	made := invite(jsonObject{"role": "member", "rooms": []jsonObject{{"room": "welcome", "role": "reader"}}, "expires_in_seconds": 3600})
	eve := team.NewPerson(t, "eve")
	a.As(eve).Want(t, http.StatusUnauthorized, "GET", "/v1/me", nil)
	a.As(eve).Want(t, http.StatusBadRequest, "POST", "/v1/enroll", jsonObject{"token": made.Invite.Token, "handle": "Eve!"})
	c := a.As(eve).Want(t, http.StatusCreated, "POST", "/v1/enroll", jsonObject{"token": made.Invite.Token, "handle": "eve"}).Change(t)
	if !c.Verified {
		t.Errorf("enroll: %+v", c)
	}
	if c := a.As(eve).MustChange(t, "POST", "/v1/enroll", jsonObject{"token": made.Invite.Token, "handle": "eve"}); !c.Already {
		t.Errorf("enroll again: %+v", c)
	}
	a.As(team.NewPerson(t, "late")).Want(t, http.StatusUnauthorized, "POST", "/v1/enroll",
		jsonObject{"token": made.Invite.Token, "handle": "late"})
	a.As(eve).Want(t, 200, "GET", "/v1/rooms/welcome", nil)

	gone := invite(jsonObject{"role": "member"})
	var w struct {
		Invite  bus.InviteInfo
		Already bool
	}
	for _, already := range []bool{false, true} {
		a.AdminClient.Want(t, 200, "DELETE", "/v1/invites/"+gone.Invite.ID, nil).Decode(t, &w)
		if w.Already != already || w.Invite.Status != bus.InviteWithdrawn {
			t.Errorf("withdraw: %+v", w)
		}
	}
	a.As(team.NewPerson(t, "late")).Want(t, http.StatusUnauthorized, "POST", "/v1/enroll",
		jsonObject{"token": gone.Invite.Token, "handle": "late"})
	a.AdminClient.Want(t, http.StatusConflict, "DELETE", "/v1/invites/"+made.Invite.ID, nil)
	a.AdminClient.Want(t, http.StatusNotFound, "DELETE", "/v1/invites/0123456789abcdef", nil)
	list := a.AdminClient.Want(t, 200, "GET", "/v1/invites", nil)
	if !bytes.Contains(list.Body, []byte(made.Invite.ID)) || bytes.Contains(list.Body, []byte("ubi_")) {
		t.Errorf("invites: %s", list)
	}
}

// Rooms can be created, changed and archived, and members can join and leave.
func (a *apiWorld) testRoomLifecycle(t *testing.T) {
	alice, bob := a.As(a.Alice), a.As(a.Bob)
	c := alice.Want(t, http.StatusCreated, "POST", "/v1/rooms", jsonObject{"room": "ops", "description": "what happens"}).Change(t)
	if !c.Verified {
		t.Errorf("create: %+v", c)
	}
	alice.Want(t, http.StatusConflict, "POST", "/v1/rooms", jsonObject{"room": "ops"})
	bob.Want(t, http.StatusNotFound, "GET", "/v1/rooms/ops", nil)
	alice.Want(t, http.StatusConflict, "GET", "/v1/rooms/ops/messages", nil)
	bob.Want(t, http.StatusNotFound, "GET", "/v1/rooms/ops/messages", nil)
	alice.Want(t, http.StatusCreated, "POST", "/v1/rooms",
		jsonObject{
			"room": "minutes", "durable": true,
			"retention": jsonObject{"max_age_seconds": 3600, "max_bytes": 0, "max_messages": 10},
		})
	if said, err := team.PublishDurable(a.ConnectNATS(t, 1, a.Alice), "minutes", a.Alice, "x", "", "a password",
		nil); err != nil || said.Seq != 1 {
		t.Fatalf("a message: %+v %v", said, err)
	}
	if c := alice.Want(t, http.StatusOK, "DELETE", "/v1/rooms/minutes/messages/1", nil).Change(t); c.GoneBy == nil {
		t.Errorf("hide: %+v", c)
	}
	alice.Want(t, http.StatusOK, "GET", "/v1/rooms/minutes/messages", nil)
	alice.Want(t, http.StatusOK, "GET", "/v1/rooms/minutes/last?topic=text", nil)
	alice.Want(t, http.StatusBadRequest, "GET", "/v1/rooms/minutes/last", nil)
	alice.Want(t, http.StatusOK, "POST", "/v1/rooms/ops/members/bob/preview", jsonObject{"role": "reader"})
	if c := alice.MustChange(t, "PUT", "/v1/rooms/ops/members/bob", jsonObject{"role": "reader"}); !c.Invited {
		t.Errorf("add: %+v", c)
	}
	if c := alice.MustChange(t, "PUT", "/v1/rooms/ops/members/"+a.Bob.Key().NKey(), jsonObject{"role": "reader"}); !c.Already {
		t.Errorf("add again: %+v", c)
	}
	bob.Want(t, http.StatusNotFound, "GET", "/v1/rooms/ops", nil)
	bob.MustChange(t, "POST", "/v1/rooms/ops/accept", nil)
	if c := bob.MustChange(t, "POST", "/v1/rooms/ops/accept", nil); !c.Already {
		t.Errorf("accept again: %+v", c)
	}
	var room struct {
		Room struct {
			Room        bus.RoomID
			Description string
			Members     []bus.MemberInfo
		}
	}
	bob.Want(t, 200, "GET", "/v1/rooms/ops", nil).Decode(t, &room)
	if room.Room.Room != "ops" || len(room.Room.Members) != 2 || room.Room.Description != "what happens" {
		t.Errorf("room: %+v", room)
	}
	bob.Want(t, http.StatusForbidden, "PATCH", "/v1/rooms/ops", jsonObject{"description": "mine"})
	bob.Want(t, http.StatusForbidden, "GET", "/v1/rooms/ops/audit", nil)
	alice.MustChange(t, "PATCH", "/v1/rooms/ops", jsonObject{"description": "what happened"})
	bob.MustChange(t, "DELETE", "/v1/rooms/ops/members/bob", nil)
	if c := bob.MustChange(t, "DELETE", "/v1/rooms/ops/members/bob", nil); !c.Already {
		t.Errorf("leave again: %+v", c)
	}
	bob.Want(t, http.StatusNotFound, "GET", "/v1/rooms/ops/members", nil)
	var members struct{ Members []bus.MemberInfo }
	alice.Want(t, 200, "GET", "/v1/rooms/ops/members?all=true", nil).Decode(t, &members)
	if len(members.Members) != 2 {
		t.Errorf("all members: %+v", members)
	}
	var rooms struct{ Rooms []bus.RoomInfo }
	alice.Want(t, 200, "GET", "/v1/rooms", nil).Decode(t, &rooms)
	if len(rooms.Rooms) != 2 {
		t.Errorf("alice's rooms: %+v", rooms)
	}
	a.AdminClient.Want(t, 200, "GET", "/v1/rooms?all=true", nil).Decode(t, &rooms)
	if len(rooms.Rooms) != 3 {
		t.Errorf("all rooms: %+v", rooms)
	}
	cluster.WaitFor(t, 10*time.Second, "what was changed in her room", func() error {
		var p struct{ Records []bus.AuditRecord }
		alice.Want(t, 200, "GET", "/v1/rooms/ops/audit", nil).Decode(t, &p)
		if !slices.ContainsFunc(p.Records, func(r bus.AuditRecord) bool {
			return r.Action == "room.member.remove" &&
				r.User == a.Bob.Key().NKey()
		}) ||
			slices.ContainsFunc(p.Records, func(r bus.AuditRecord) bool { return r.Room != "ops" || r.From != "" || r.Result != "ok" }) {
			return fmt.Errorf("%+v", p.Records)
		}
		return nil
	})
	alice.MustChange(t, "DELETE", "/v1/rooms/ops", nil)
	if c := alice.MustChange(t, "DELETE", "/v1/rooms/ops", nil); !c.Already {
		t.Errorf("archive again: %+v", c)
	}
	alice.Want(t, http.StatusConflict, "PUT", "/v1/rooms/ops/members/bob", jsonObject{"role": "reader"})
	a.AdminClient.Want(t, http.StatusCreated, "POST", "/v1/rooms", jsonObject{"room": "given", "owner": "bob"})
	bob.Want(t, http.StatusForbidden, "POST", "/v1/rooms", jsonObject{"room": "not-mine", "owner": "alice"})
	// An invitation is invalidated when its creator loses the right to invite.
	bob.MustChange(t, "PUT", "/v1/rooms/given/members/alice", jsonObject{"role": "owner"})
	a.AdminClient.MustChange(t, "DELETE", "/v1/rooms/given/members/bob", nil)
	if r := alice.Want(t, http.StatusConflict, "POST", "/v1/rooms/given/accept", nil); !strings.Contains(r.String(),
		"bob, who made it, is no owner of the room any more") {
		t.Error(r)
	}
	a.AdminClient.MustChange(t, "PUT", "/v1/rooms/given/members/bob", jsonObject{"role": "owner"})
	alice.Want(t, http.StatusConflict, "POST", "/v1/rooms/given/accept", nil) // he did not invite her again
	bob.MustChange(t, "PUT", "/v1/rooms/given/members/alice", jsonObject{"role": "owner"})
}

// An owner can create, list, renew and revoke a hook. Its secret is shown when it is
// created and when it is renewed, and differs each time.
func (a *apiWorld) testHookLifecycle(t *testing.T) {
	owner := a.As(a.Alice)
	owner.Want(t, http.StatusCreated, "POST", "/v1/rooms", jsonObject{"room": "hooked", "durable": true})
	var made, renewed bus.HookCreated
	owner.Want(t, http.StatusCreated, "POST", "/v1/rooms/hooked/hooks",
		jsonObject{"name": "cron", "expires_in_seconds": 3600}).Decode(t, &made)
	owner.Want(t, http.StatusOK, "POST", "/v1/rooms/hooked/hooks/cron/renew", jsonObject{}).Decode(t, &renewed)
	if made.Secret == renewed.Secret || len(made.Secret) != 36 || !renewed.Change.Verified ||
		!strings.HasPrefix(string(made.Hook.Handle), "hook-") {
		t.Errorf("%+v, then %+v", made, renewed)
	}
	listed := owner.Want(t, http.StatusOK, "GET", "/v1/hooks", nil)
	var out struct{ Hooks []bus.HookInfo }
	listed.Decode(t, &out)
	if len(out.Hooks) != 1 || len(out.Hooks[0].Secrets) != 2 || out.Hooks[0].ExpiresAt == nil ||
		bytes.Contains(listed.Body, []byte(record.HookPrefix)) {
		t.Errorf("listed: %s", listed)
	}
	owner.MustChange(t, "DELETE", "/v1/rooms/hooked/hooks/cron/old-secrets", nil)
	if owner.MustChange(t, "DELETE", "/v1/rooms/hooked/hooks/cron", nil); !owner.MustChange(t, "DELETE",
		"/v1/rooms/hooked/hooks/cron", nil).Already {
		t.Error("a hook is revoked twice")
	}
}

// The workers of one user share a forwarder's record by compare-and-set. The record is keyed by the user, so
// no other user can change it. A room that stores nothing cannot have a cursor.
func (a *apiWorld) testForwarderCursorIsPrivate(t *testing.T) {
	alice, bob := a.As(a.Alice), a.As(a.Bob)
	alice.Want(t, http.StatusCreated, "POST", "/v1/rooms", jsonObject{"room": "forwarded", "durable": true})
	a.AdminClient.MustChange(t, "PUT", "/v1/rooms/forwarded/members/bob", jsonObject{"role": "reader"})
	const path = "/v1/rooms/forwarded/forwards/call"
	type answer struct {
		Forward bus.ForwardInfo
		Now     time.Time
	}
	var none, first, second, own answer
	if alice.Want(t, http.StatusOK, "GET", path, nil).Decode(t, &none); none.Forward.Revision != 0 ||
		time.Since(none.Now).Abs() > time.Minute {
		t.Errorf("before it begins: %+v", none)
	}
	since := time.Now().UTC()
	alice.Want(t, http.StatusOK, "PUT", path, jsonObject{"next": 1, "since": since, "holder": "a/1"}).Decode(t, &first) // an empty room
	alice.Want(t, http.StatusConflict, "PUT", path, jsonObject{"next": 1, "since": since, "holder": "b/1"})
	alice.Want(t, http.StatusOK, "PUT", path,
		jsonObject{
			"next": 2, "since": since, "holder": "a/1", "at": since, "stuck": since, "why": "404",
			"revision": first.Forward.Revision,
		}).Decode(t, &second)
	alice.Want(t, http.StatusConflict, "PUT", path,
		jsonObject{"next": 3, "since": since, "holder": "b/1", "revision": first.Forward.Revision})
	if bob.Want(t, http.StatusOK, "GET", path, nil).Decode(t, &own); own.Forward.Revision != 0 {
		t.Errorf("bob has alice's: %+v", own)
	}
	var list struct{ Forwards []bus.ForwardInfo }
	bob.Want(t, http.StatusOK, "GET", "/v1/forwards?room=forwarded", nil).Decode(t, &list)
	if len(list.Forwards) != 1 || list.Forwards[0].Handle != "alice" || list.Forwards[0].Is != "stuck" ||
		list.Forwards[0].Next != 2 || list.Forwards[0].Why != "404" {
		t.Errorf("listed: %+v", list)
	}
	for n := range record.ForwardsPerUser {
		bob.Want(t, http.StatusOK, "PUT", fmt.Sprintf("/v1/rooms/forwarded/forwards/n%d", n), jsonObject{"next": 1, "since": since})
	}
	if r := bob.Want(t, http.StatusForbidden, "PUT", "/v1/rooms/forwarded/forwards/more",
		jsonObject{"next": 1, "since": since}); !strings.Contains(r.String(), "at most 200 forwards, and a user 20") {
		t.Error(r)
	}
	alice.Want(t, http.StatusOK, "PUT", path, jsonObject{"next": 2, "since": since, "ended": true, "revision": second.Forward.Revision})
	alice.Want(t, http.StatusOK, "GET", "/v1/forwards?room=forwarded", nil).Decode(t, &list)
	if len(list.Forwards) != record.ForwardsPerUser {
		t.Errorf("%d are left", len(list.Forwards))
	}
	a.AdminClient.Want(t, http.StatusCreated, "POST", "/v1/rooms", jsonObject{"room": "forgets"})
	a.AdminClient.Want(t, http.StatusConflict, "PUT", "/v1/rooms/forgets/forwards/call", jsonObject{"next": 1, "since": since})
}

// A user who requests access learns nothing about the room, and becomes a member when an owner approves. The
// user gets no more than requested, and can self-approve only as a member of a room that this room trusts.
func (a *apiWorld) testAccessRequestsNeedApproval(t *testing.T) {
	alice, carl := a.As(a.Alice), a.Add(t, "carl")
	asks := a.As(carl)
	alice.Want(t, http.StatusCreated, "POST", "/v1/rooms", jsonObject{"room": "restored"})
	alice.Want(t, http.StatusCreated, "POST", "/v1/rooms", jsonObject{"room": "on-call"})
	ask := func(room string) string {
		t.Helper()
		c := asks.MustChange(t, "POST", "/v1/requests", jsonObject{"room": room, "role": "writer", "seconds": 7200, "why": "restore db1"})
		return strings.ReplaceAll(c.What, room, "ROOM")
	}
	if there, nowhere := ask("restored"), ask("nothing"); there != nowhere ||
		there != "requested 2h as writer in room ROOM; an owner has to approve" {
		t.Errorf("%q, and for no room %q", there, nowhere)
	}
	list := func(c *openapi.Client) []bus.AccessRequestInfo {
		t.Helper()
		var out struct{ Requests []bus.AccessRequestInfo }
		c.Want(t, http.StatusOK, "GET", "/v1/requests", nil).Decode(t, &out)
		return slices.DeleteFunc(out.Requests, func(r bus.AccessRequestInfo) bool { return r.Handle != "carl" })
	}
	if mine, hers := list(asks), list(alice); len(mine) != 0 || len(hers) != 1 || hers[0].Why != "restore db1" ||
		hers[0].Room != "restored" {
		t.Errorf("carl sees %+v, alice %+v", mine, hers)
	}
	const own = "/v1/rooms/restored/members/carl"
	late := time.Now().Add(99 * time.Hour).UTC()
	soon := time.Now().Add(time.Hour).UTC().Truncate(time.Millisecond)
	asks.Want(t, http.StatusNotFound, "PUT", own, jsonObject{"role": "writer", "expires_at": soon, "asked": true})
	alice.Want(t, http.StatusBadRequest, "PUT", own, jsonObject{"role": "writer", "asked": true})
	alice.Want(t, http.StatusConflict, "PUT", own, jsonObject{"role": "owner", "expires_at": soon, "asked": true})
	alice.Want(t, http.StatusNotFound, "PUT", "/v1/rooms/on-call/members/carl",
		jsonObject{"role": "writer", "expires_at": soon, "asked": true})
	if c := alice.MustChange(t, "PUT", own, jsonObject{"role": "writer", "expires_at": late, "asked": true}); c.Invited {
		t.Errorf("somebody who has asked is only invited: %+v", c)
	}
	end := func(room string) *time.Time {
		t.Helper()
		var out struct{ Members []bus.MemberInfo }
		alice.Want(t, http.StatusOK, "GET", "/v1/rooms/"+room+"/members", nil).Decode(t, &out)
		for _, m := range out.Members {
			if m.Handle == "carl" {
				return m.ExpiresAt
			}
		}
		return nil
	}
	if at := end("restored"); at == nil || time.Until(*at) > 2*time.Hour || time.Until(*at) < time.Hour {
		t.Errorf("two hours end at %v", at)
	}
	alice.MustChange(t, "DELETE", own, nil)
	alice.Want(t, http.StatusNotFound, "PUT", own, jsonObject{"role": "writer", "expires_at": soon, "asked": true}) // one answer for one request

	alice.Want(t, http.StatusNotFound, "PATCH", "/v1/rooms/restored", jsonObject{"grant_to": "nothing"})
	alice.MustChange(t, "PATCH", "/v1/rooms/restored", jsonObject{"grant_to": "on-call"})
	ask("restored") // too early; he asks again when he is on call
	a.AdminClient.MustChange(t, "PUT", "/v1/rooms/on-call/members/carl", jsonObject{"role": "reader", "expires_at": soon})
	if what := ask("restored"); !strings.HasPrefix(what, "carl is now writer in room ROOM until ") {
		t.Errorf("a member of the other room: %q", what)
	}
	if at := end("restored"); at == nil || !at.Equal(soon) {
		t.Errorf("it ends at %v, not with the shift at %s", at, soon)
	}
	if told := list(alice); len(told) != 1 || told[0].Through != "on-call" {
		t.Errorf("alice is not told: %+v", told)
	}
	a.WaitForLogin(carl, 1)
	raw := a.ConnectRaw(1, carl)
	if err := raw.Pub("room.restored."+carl.Key().NKey()+".x", "", "in"); err != nil || raw.Flush() != nil {
		t.Fatalf("carl may not speak: %v", err)
	}
	alice.MustChange(t, "DELETE", "/v1/rooms/on-call/members/carl", nil)
	team.WantClosed(t, raw)
	if at := end("restored"); at != nil {
		t.Errorf("carl is still in, until %s", at)
	}
	asks.MustChange(t, "DELETE", "/v1/rooms/nothing/requests/carl", nil)
	alice.MustChange(t, "DELETE", "/v1/rooms/restored/requests/carl", nil)
	ask("a")
	if r := asks.Want(t, http.StatusConflict, "POST", "/v1/requests",
		jsonObject{"room": "restored", "role": "writer", "seconds": 60}); !strings.Contains(r.String(),
		"5 times within 12 hours") {
		t.Error(r)
	}
}

// Users can replace their own key. The replacement is completed, although the old key
// becomes invalid before its last step.
func (a *apiWorld) testUserRotatesOwnKey(t *testing.T) {
	old := a.Add(t, "frank")
	a.AdminClient.MustChange(t, "PUT", "/v1/rooms/welcome/members/frank", jsonObject{"role": "writer"})
	next := team.NewPerson(t, "frank")
	a.As(a.Alice).Want(t, http.StatusForbidden, "POST", "/v1/users/frank/rotate", jsonObject{"sign_pub": next.Key().NKey()})
	a.As(old).MustChange(t, "POST", "/v1/users/frank/rotate", jsonObject{"sign_pub": next.Key().NKey()})
	a.As(old).Want(t, http.StatusUnauthorized, "GET", "/v1/me", nil)
	var out struct{ User bus.UserDetail }
	a.As(next).Want(t, 200, "GET", "/v1/me", nil).Decode(t, &out)
	if me := out.User; me.Handle != "frank" || len(me.Rooms) != 1 || me.Rooms[0].Role != bus.Writer {
		t.Errorf("after the rotation: %+v", me)
	}
	a.AdminClient.MustChange(t, "PUT", "/v1/rooms/welcome/members/frank", jsonObject{"role": "reader"})
	cluster.WaitFor(t, 10*time.Second, "what was done to both keys of frank", func() error {
		var p struct{ Records []bus.AuditRecord }
		a.AdminClient.Want(t, 200, "GET", "/v1/audit?user=frank&action=room.member.set&result=ok", nil).Decode(t, &p)
		var keys []string
		for _, r := range p.Records {
			keys = append(keys, r.User)
		}
		if !slices.Equal(keys, []string{old.Key().NKey(), next.Key().NKey()}) {
			return fmt.Errorf("records %+v", p.Records)
		}
		return nil
	})
}

// The testChangesAreAudited has an attempt and an outcome for each change, and a denial for each
// refused request of a known user. It contains no secrets.
func (a *apiWorld) testChangesAreAudited(t *testing.T) {
	type page struct {
		Records []bus.AuditRecord
		Next    string
	}
	var p page
	cluster.WaitFor(t, 10*time.Second, "attempt and outcome of the revoke", func() error {
		a.AdminClient.Want(t, 200, "GET", "/v1/audit?action=user.revoke&limit=500", nil).Decode(t, &p)
		kinds := map[bus.AuditKind]string{}
		for _, r := range p.Records {
			if r.Result == "" || r.Result == "ok" {
				kinds[r.Kind] = r.Request
			}
			if r.Actor != a.Admin.Key().NKey() || r.From != "127.0.0.1" {
				return fmt.Errorf("record %+v", r)
			}
		}
		if id := kinds[bus.AuditAttempt]; id == "" || kinds[bus.AuditOutcome] == "" {
			return fmt.Errorf("records %+v", p.Records)
		}
		return nil
	})
	cluster.WaitFor(t, 10*time.Second, "denial of bob", func() error {
		a.AdminClient.Want(t, 200, "GET", "/v1/audit?kind=denial&actor=bob", nil).Decode(t, &p)
		if !slices.ContainsFunc(p.Records, func(r bus.AuditRecord) bool {
			return r.Action == "room.set" && r.Room == "ops" && r.Code == bus.Forbidden
		}) {
			return fmt.Errorf("records %+v", p.Records)
		}
		return nil
	})
	cluster.WaitFor(t, 10*time.Second, "denial of the revoked", func() error {
		a.AdminClient.Want(t, 200, "GET", "/v1/audit?kind=denial&user=carol", nil).Decode(t, &p)
		if len(p.Records) == 0 || p.Records[0].Detail != "revoked" {
			return fmt.Errorf("records %+v", p.Records)
		}
		return nil
	})
	all := a.AdminClient.Want(t, 200, "GET", "/v1/audit?limit=500", nil)
	if found := regexp.MustCompile(`ubi_|ub1=|\bSU[A-Z2-7]{56}\b`).Find(all.Body); found != nil {
		t.Errorf("the audit holds %s", found)
	}
	var stored bus.AuditBlocks
	a.AdminClient.Want(t, 200, "GET", "/v1/audit/blocks", nil).Decode(t, &stored)
	if len(stored.Blocks) == 0 || stored.Blocks[0].Seq != stored.First || len(stored.Blocks[0].Data) == 0 {
		t.Errorf("the audit as it is stored: %d blocks, from %d", len(stored.Blocks), stored.First)
	}
	var report struct{ Report bus.AuditReport }
	a.AdminClient.Want(t, 200, "GET", "/v1/audit/verify", nil).Decode(t, &report)
	if !report.Report.OK {
		t.Errorf("verify: %+v", report.Report)
	}
}

// Each node knows the state of all nodes.
func (a *apiWorld) testEachNodeListsAllNodes(t *testing.T) {
	cluster.WaitFor(t, 15*time.Second, "the measures of all nodes", func() error {
		var c bus.Cluster
		a.AdminClient.Want(t, 200, "GET", "/v1/cluster", nil).Decode(t, &c)
		leads, meta := 0, 0
		for _, n := range c.Nodes {
			if n.Status != bus.NodeServing || len(n.Faults) > 0 || n.HeardMS > 3000 || n.AheadMS < -500 || n.AheadMS > 500 ||
				n.Space.Reserved == 0 || n.Space.Free == 0 || len(n.Certificates) != 3 {
				return fmt.Errorf("%+v", n)
			}
			if leads += n.Leads; n.MetaLeader {
				meta++
			}
		}
		if len(c.Nodes) != 3 || meta != 1 || leads < len(stream.Definitions()) {
			return fmt.Errorf("%d nodes, %d leaders, %d streams led", len(c.Nodes), meta, leads)
		}
		return nil
	})
}

// The testPaginationListsEachUserOnce of a list contain every user exactly once, even if users are added
// meanwhile.
func (a *apiWorld) testPaginationListsEachUserOnce(t *testing.T) {
	var whole, page struct {
		Users []bus.UserInfo
		Next  string
	}
	a.AdminClient.Want(t, 200, "GET", "/v1/users", nil).Decode(t, &whole)
	seen := map[bus.UserKey]int{}
	for after, n := "", 0; ; n++ {
		page.Next = ""
		a.AdminClient.Want(t, 200, "GET", "/v1/users?limit=2&after="+after, nil).Decode(t, &page)
		for _, u := range page.Users {
			seen[u.SignPub]++
		}
		if n == 1 {
			a.Add(t, "late-comer")
		}
		if after = page.Next; after == "" {
			break
		}
	}
	for _, u := range whole.Users {
		if seen[u.SignPub] != 1 {
			t.Errorf("%s was on %d pages", u.Handle, seen[u.SignPub])
		}
	}
	a.AdminClient.Want(t, 200, "GET", "/v1/users?status=revoked&role=member", nil).Decode(t, &page)
	for _, u := range page.Users {
		if u.Status != bus.Revoked || u.Role != bus.Member {
			t.Errorf("filtered: %+v", u)
		}
	}
	for _, bad := range []string{"limit=0", "limit=501", "limit=x", "after=alice", "status=none", "unknown=1", "limit=1&limit=2"} {
		a.AdminClient.Want(t, http.StatusBadRequest, "GET", "/v1/users?"+bad, nil)
	}
}

// A change with If-Match is refused if the record has changed since it was read.
func (a *apiWorld) testStaleIfMatchIsRejected(t *testing.T) {
	for _, path := range []string{"/v1/users/bob", "/v1/rooms/given"} {
		body := []byte(`{"role":"member"}`)
		if strings.Contains(path, "rooms") {
			body = []byte(`{"description":"new"}`)
		}
		tag := a.AdminClient.Want(t, 200, "GET", path, nil).Header.Get("ETag")
		for _, step := range []struct {
			tag  string
			want int
		}{{tag, 200}, {tag, 409}, {"*", 200}, {"W/" + tag, 400}, {"2", 400}, {`"99999999999999999999"`, 400}} {
			r, err := a.AdminClient.Send(t.Context(),
				team.Request{Method: "PATCH", Path: path, Body: body, Header: http.Header{"If-Match": {step.tag}}})
			if err != nil || r.Status != step.want {
				t.Errorf("PATCH %s with If-Match %s: %v %v, want %d", path, step.tag, r, err, step.want)
			}
		}
	}
}

// A member gets 403 for the actions of admins. For a room that they are not in, they
// get 404, worded as for a room that does not exist.
func (a *apiWorld) testMemberGetsForbiddenOrNotFound(t *testing.T) {
	bob := a.As(a.Bob)
	for _, q := range []struct {
		method, path string
		body         any
		want         int
	}{
		{"GET", "/v1/users", nil, 403},
		{"POST", "/v1/users", jsonObject{"sign_pub": team.NewPerson(t, "x").Key().Hex(), "handle": "x", "role": "member"}, 403},
		{"PATCH", "/v1/users/bob", jsonObject{"role": "admin"}, 403},
		{"POST", "/v1/users/alice/revoke", nil, 403},
		{"POST", "/v1/users/nobody/revoke", nil, 403},
		{"POST", "/v1/users/alice/suspend", nil, 403},
		{"POST", "/v1/users/alice/resume", nil, 403},
		{"GET", "/v1/users/alice/access", nil, 403},
		{"POST", "/v1/invites", jsonObject{"role": "admin"}, 403},
		{"GET", "/v1/invites", nil, 403},
		{"DELETE", "/v1/invites/0123456789abcdef", nil, 403},
		{"GET", "/v1/rooms?all=true", nil, 403},
		{"GET", "/v1/rooms/welcome", nil, 404},
		{"PATCH", "/v1/rooms/welcome", jsonObject{"description": ""}, 404},
		{"DELETE", "/v1/rooms/welcome", nil, 404},
		{"GET", "/v1/rooms/welcome/members", nil, 404},
		{"PUT", "/v1/rooms/welcome/members/bob", jsonObject{"role": "owner"}, 404},
		{"DELETE", "/v1/rooms/welcome/members/bob", nil, 404},
		{"DELETE", "/v1/rooms/welcome/members/eve", nil, 404},
		{"GET", "/v1/rooms/welcome/audit", nil, 404},
		{"GET", "/v1/audit", nil, 403},
		{"GET", "/v1/audit/verify", nil, 403},
		{"GET", "/v1/audit/blocks", nil, 403},
		{"GET", "/v1/cluster", nil, 403},
	} {
		bob.Want(t, q.want, q.method, q.path, q.body)
	}
	same := func(x, y string) {
		t.Helper()
		strip := func(path, word string) string {
			r := bob.Want(t, 404, "GET", path, nil)
			var p protocol.Problem
			r.Decode(t, &p)
			p.RequestID = ""
			return strings.ReplaceAll(fmt.Sprint(p), word, "*")
		}
		if got, want := strip("/v1/"+x, x[strings.Index(x, "/")+1:]), strip("/v1/"+y, y[strings.Index(y, "/")+1:]); got != want {
			t.Errorf("%s and %s differ: %s, %s", x, y, got, want)
		}
	}
	same("rooms/welcome", "rooms/nowhere")
	same("users/carol", "users/nobody") // carol is revoked
	var out struct{ User bus.UserDetail }
	bob.Want(t, 200, "GET", "/v1/users/eve", nil).Decode(t, &out)
	if len(out.User.Rooms) != 0 {
		t.Errorf("bob sees eve's rooms: %+v", out.User.Rooms)
	}
}

// An ambiguous or invalid request is refused, and the response does not repeat its text.
func (a *apiWorld) testAmbiguousRequestsAreRejected(t *testing.T) {
	const canary = "SUACANARYCANARY"
	hex := team.NewPerson(t, "x").Key().Hex()
	user := func(rest string) string { return `{"sign_pub":"` + hex + `","handle":"x","role":"member"` + rest }
	for name, q := range map[string]team.Request{
		"unknown field":     {Body: []byte(user(`,"status":"active"}`))},
		"other case":        {Body: []byte(user(`,"ROLE":"admin"}`))},
		"field twice":       {Body: []byte(user(`,"role":"admin"}`))},
		"trailing":          {Body: []byte(user(`} {}`))},
		"not JSON":          {Body: []byte(user(`,}`))},
		"not UTF-8":         {Body: []byte(user(",\"\xff\":1}"))},
		"no object":         {Body: []byte(`[]`)},
		"null":              {Body: []byte(`null`)},
		"missing":           {Body: []byte(`{"sign_pub":"` + hex + `","handle":"x"}`)},
		"null field":        {Body: []byte(`{"sign_pub":"` + hex + `","handle":null,"role":"member"}`)},
		"a seed":            {Body: []byte(`{"sign_pub":"` + canary + `","handle":"` + canary + `","role":"` + canary + `"}`)},
		"low order":         {Body: []byte(`{"sign_pub":"` + "01" + strings.Repeat("00", 31) + `","handle":"x","role":"member"}`)},
		"deep":              {Body: []byte(strings.Repeat(`{"a":`, 5000) + "1" + strings.Repeat("}", 5000))},
		"no body":           {},
		"other type":        {Body: []byte(user(`}`)), Header: http.Header{"Content-Type": {"text/plain"}}},
		"no type":           {Body: []byte(user(`}`)), Edit: func(r *http.Request) { r.Header.Del("Content-Type") }},
		"parameter unknown": {Body: []byte(user(`}`)), Path: "/v1/users?role=admin"},
	} {
		q.Method = "POST"
		if q.Path == "" {
			q.Path = "/v1/users"
		}
		r, err := a.AdminClient.Send(t.Context(), q)
		if err != nil || r.Status != http.StatusBadRequest || r.Code() != bus.Invalid || bytes.Contains(r.Body, []byte(canary)) {
			t.Errorf("%s: %v %v", name, r, err)
		}
	}
	if r := a.AdminClient.Do(t, "POST", "/v1/users/bob/suspend", jsonObject{}); r.Status != http.StatusBadRequest {
		t.Errorf("a body where none belongs: %s", r)
	}
	r := a.AdminClient.Do(t, "PUT", "/v1/users", nil)
	if allow := slices.Sorted(slices.Values(r.Header.Values("Allow"))); r.Status != http.StatusMethodNotAllowed ||
		!slices.Equal(allow, []string{"GET", "POST"}) {
		t.Errorf("PUT /v1/users: %s, Allow %v", r, allow)
	}
	a.AdminClient.Want(t, http.StatusNotFound, "GET", "/v1/nothing", nil)
}

// Every request without valid credentials gets the same 401.
func (a *apiWorld) checkUniform401(t *testing.T) {
	carol := team.NewPerson(t, "revoked")
	a.AdminClient.Want(t, http.StatusCreated, "POST", "/v1/users",
		jsonObject{"sign_pub": carol.Key().NKey(), "handle": "revoked", "role": "member"})
	a.AdminClient.MustChange(t, "POST", "/v1/users/revoked/revoke", nil)
	suspended := a.Add(t, "suspended")
	a.AdminClient.MustChange(t, "POST", "/v1/users/suspended/suspend", nil)
	nonce, err := sig.NewNonce(rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	bob := a.API(1, a.Bob)
	first := team.Request{Method: "GET", Path: "/v1/me", Nonce: nonce}
	if r, err := bob.Send(t.Context(), first); err != nil || r.Status != 200 {
		t.Fatalf("%v %v", r, err)
	}
	get := team.Request{Method: "GET", Path: "/v1/me"}
	broken := func(name, value string) team.Request {
		return team.Request{Method: "GET", Path: "/v1/me", Edit: func(r *http.Request) { r.Header.Set(name, value) }}
	}
	other := a.API(2, a.Bob)
	other.URL = a.APIURL(1)
	large := bytes.Repeat([]byte("x"), sig.MaxBody+1)
	var want *team.Response
	for _, q := range []struct {
		name   string
		client *team.Client
		team.Request
	}{
		{"unsigned", a.API(1, nil), get},
		{"unsigned, unknown path", a.API(1, nil), team.Request{Method: "GET", Path: "/v1/nothing"}},
		{"unsigned, no path of ours", a.API(1, nil), team.Request{Method: "DELETE", Path: "/"}},
		{"unsigned, unknown method", a.API(1, nil), team.Request{Method: "BREW", Path: "/v1/me"}},
		{"unsigned, a probe by another method", a.API(1, nil), team.Request{Method: "POST", Path: "/healthz"}},
		{"unsigned, large", a.API(1, nil), team.Request{Method: "POST", Path: "/v1/users", Body: large}},
		{"bad signature", bob, broken("Signature", "ub1=:"+strings.Repeat("A", 86)+"==:")},
		{"bad digest", bob, broken("Content-Digest", "sha-256=:AAAA:")},
		{"other node", bob, team.Request{Method: "GET", Path: "/v1/me", Edit: func(r *http.Request) { r.Host = "bus.corp.net" }}},
		{"unknown key", a.API(1, team.NewPerson(t, "nobody")), get},
		{"unknown key, unknown path", a.API(1, team.NewPerson(t, "nobody")), team.Request{Method: "GET", Path: "/v1/nothing"}},
		{"revoked", a.API(1, carol), get},
		{"suspended", a.API(1, suspended), get},
		{"replay", bob, first},
		{"too old", bob, team.Request{Method: "GET", Path: "/v1/me", Created: time.Now().Add(-2 * time.Minute)}},
		{"too new", bob, team.Request{Method: "GET", Path: "/v1/me", Created: time.Now().Add(2 * time.Minute)}},
		{"enroll without a token", a.API(1, team.NewPerson(t, "nobody")), team.Request{Method: "POST", Path: "/v1/enroll"}},
		{"enroll with a bad token", a.API(1, team.NewPerson(t, "nobody")), team.Request{Method: "POST", Path: "/v1/enroll", Body: []byte(`{"token":"ubi_0123456789abcdef_abcdefghijklmnopqrstuvwxyz234567"}`)}},
		{"enroll with a bad body", a.API(1, team.NewPerson(t, "nobody")), team.Request{Method: "POST", Path: "/v1/enroll", Body: []byte(`{"token":1}`)}},
	} {
		r, err := q.client.Send(context.WithoutCancel(t.Context()), q.Request)
		if err != nil {
			t.Errorf("%s: %v", q.name, err)
			continue
		}
		if r.Header.Get("Date") == "" {
			t.Errorf("%s: no Date", q.name)
		}
		if name := r.Header.Get(protocol.HostStatusHeader); (name == protocol.HostUnknown) != (q.name == "other node") { // this header is about the request, not about its sender
			t.Errorf("%s: the name is %q", q.name, name)
		}
		for _, own := range []string{"Date", "X-Request-Id", protocol.HostStatusHeader} {
			r.Header.Del(own)
		}
		if want == nil {
			want = r
		}
		if r.Status != 401 || !bytes.Equal(r.Body, want.Body) || !maps.EqualFunc(r.Header, want.Header, slices.Equal) {
			t.Errorf("%s: %s %v\nwant %s %v", q.name, r, r.Header, want, want.Header)
		}
	}
	if !json.Valid(want.Body) || want.Code() != bus.Unauthenticated {
		t.Errorf("401: %s", want)
	}
}

// The API also works over HTTP/2, which sends neither a Host header nor a request
// line.
func (a *apiWorld) http2(t *testing.T) {
	c := a.API(1, a.Bob)
	transport := &http.Transport{TLSClientConfig: a.TLSConfig.Clone(), ForceAttemptHTTP2: true}
	c.HTTP = &http.Client{Transport: httpVersionChecker{t, transport, 2}, Timeout: cluster.Patience}
	t.Cleanup(transport.CloseIdleConnections)
	c.Want(t, 200, "GET", "/v1/rooms?limit=5", nil)
	c.Want(t, http.StatusForbidden, "POST", "/v1/invites", jsonObject{"role": "admin"})
	other := a.API(1, team.NewPerson(t, "nobody"))
	other.HTTP = c.HTTP
	other.Want(t, http.StatusUnauthorized, "GET", "/v1/rooms", nil)
}

// httpVersionChecker fails the test if a response comes over another major version of HTTP.
type httpVersionChecker struct {
	t     *testing.T
	next  http.RoundTripper
	major int
}

func (c httpVersionChecker) RoundTrip(r *http.Request) (*http.Response, error) {
	resp, err := c.next.RoundTrip(r)
	if err == nil && resp.ProtoMajor != c.major {
		c.t.Errorf("answered over %s", resp.Proto)
	}
	return resp, err
}

// A user who sends too many requests gets 429, and other users do not. The audit has
// the client address that a trusted proxy adds, not one that the client made up.
func (a *apiWorld) testRateLimitIsPerUser(t *testing.T) {
	a.SetEnv(3, cluster.Membership, "UNIBUS_RATE_KEY", "0.5:3")
	a.SetEnv(3, cluster.Membership, "UNIBUS_TRUSTED_PROXIES", "127.0.0.1")
	a.Term(3, cluster.Membership)
	a.StartNode(3, cluster.Membership)
	a.WaitHealthy(time.Minute, 3)
	bob := a.API(3, a.Bob)
	forwarded := http.Header{"X-Forwarded-For": {"203.0.113.9, 198.18.7.7"}}
	for range 3 {
		r, err := bob.Send(t.Context(), team.Request{Method: "GET", Path: "/v1/users", Header: forwarded})
		if err != nil || r.Status != http.StatusForbidden {
			t.Fatalf("within the rate: %v %v", r, err)
		}
	}
	r := bob.Want(t, http.StatusTooManyRequests, "GET", "/v1/me", nil)
	if r.Code() != bus.Unavailable || r.Header.Get("Retry-After") != "20" {
		t.Errorf("429: %s %v", r, r.Header)
	}
	if s := string(r.Body); !strings.Contains(s, "0.05 a second, and 3 at once") || !strings.Contains(s, "UNIBUS_RATE_KEY") {
		t.Errorf("429 says no limit: %s", s)
	}
	// Users can repeat their invite, and have the same limit then.
	var made struct{ Invite bus.InviteCreated }
	a.AdminClient.Want(t, http.StatusCreated, "POST", "/v1/invites", jsonObject{"role": "member", "handle": "again"}).Decode(t, &made)
	again := a.API(3, team.NewPerson(t, "again"))
	for _, status := range []int{http.StatusCreated, http.StatusOK, http.StatusOK, http.StatusTooManyRequests} {
		r = again.Want(t, status, "POST", "/v1/enroll", jsonObject{"token": made.Invite.Token})
	}
	if r.Header.Get("Retry-After") != "20" {
		t.Errorf("429 to an invite: %s %v", r, r.Header)
	}
	a.API(3, a.Alice).Want(t, 200, "GET", "/v1/me", nil)
	a.API(3, team.NewPerson(t, "nobody")).Want(t, http.StatusUnauthorized, "GET", "/v1/me", nil)
	a.API(1, a.Bob).Want(t, 200, "GET", "/v1/me", nil)

	var p struct{ Records []bus.AuditRecord }
	cluster.WaitFor(t, 10*time.Second, "the forwarded address in the audit", func() error {
		a.AdminClient.Want(t, 200, "GET", "/v1/audit?kind=denial&action=user.*&actor=bob&limit=500", nil).Decode(t, &p)
		if !slices.ContainsFunc(p.Records, func(r bus.AuditRecord) bool {
			return r.From == "198.18.7.7" &&
				r.Instance == "membership-n3"
		}) {
			return fmt.Errorf("records %+v", p.Records)
		}
		return nil
	})
	if slices.ContainsFunc(p.Records, func(r bus.AuditRecord) bool { return r.From == "203.0.113.9" }) {
		t.Error("an address that the client made up is in the audit")
	}
}

// putFile stores a file, and checks that the response is documented.
func (a *apiWorld) putFile(t *testing.T, p *team.Person, path string, data []byte) *team.Response {
	t.Helper()
	r, err := a.API(1, p).Send(t.Context(), team.Request{
		Method: "PUT", Path: path, Body: data, Stream: true, Header: http.Header{"Content-Type": {"application/octet-stream"}},
	})
	if err != nil {
		t.Fatal(err)
	}
	if err := a.Doc.Check("PUT", path, r); err != nil {
		t.Errorf("PUT %s answered %s\nwhich is not documented: %v", path, r, err)
	}
	return r
}

// Every response of the routes for files is documented. TestBlobs tests their effects.
func (a *apiWorld) testFileRoutesAreDocumented(t *testing.T) {
	alice, bob := a.As(a.Alice), a.As(a.Bob)
	alice.Want(t, http.StatusCreated, "POST", "/v1/rooms", jsonObject{"room": "files"})
	bob.MustChange(t, "PUT", "/v1/me/consent", jsonObject{"users": []string{"alice"}, "rooms": []string{}})
	if c := alice.MustChange(t, "PUT", "/v1/rooms/files/members/bob", jsonObject{"role": "reader"}); c.Invited {
		t.Errorf("bob is asked about a room of alice's: %+v", c)
	}
	const path = "/v1/rooms/files/blobs/a%20file.txt"
	for _, q := range []struct {
		who  *team.Person
		data string
		want int
	}{{a.Alice, "one", 201}, {a.Alice, "one", 200}, {a.Alice, "two", 201}, {a.Bob, "three", 403}, {a.Admin, "four", 404}} {
		if r := a.putFile(t, q.who, path, []byte(q.data)); r.Status != q.want {
			t.Errorf("put as %s: %s, want %d", q.who.Name, r, q.want)
		}
	}
	if r := bob.Want(t, 200, "GET", path, nil); string(r.Body) != "two" {
		t.Errorf("get: %s", r)
	}
	bob.Want(t, 404, "GET", path+"x", nil)
	var list bus.BlobList
	bob.Want(t, 200, "GET", "/v1/rooms/files/blobs", nil).Decode(t, &list)
	if len(list.Blobs) != 1 || list.Bytes != 3 {
		t.Errorf("list: %+v", list)
	}
	bob.Want(t, 403, "DELETE", path, nil)
	for _, already := range []bool{false, true} {
		var gone bus.BlobChange
		alice.Want(t, 200, "DELETE", path, nil).Decode(t, &gone)
		if gone.Already != already {
			t.Errorf("delete: %+v", gone)
		}
	}
	cluster.WaitFor(t, 10*time.Second, "two files stored and two deletions in the audit", func() error {
		var out struct{ Records []bus.AuditRecord }
		a.AdminClient.Want(t, 200, "GET", "/v1/audit?action=room.blob.*&kind=outcome", nil).Decode(t, &out)
		if len(out.Records) != 4 {
			return fmt.Errorf("%+v", out.Records)
		}
		return nil
	})
}

// Each documented route has succeeded at least once in the tests above.
func (a *apiWorld) testEveryRouteWasCalled(t *testing.T) {
	for path, item := range a.Doc.Raw["paths"].(map[string]any) {
		for method, op := range item.(map[string]any) {
			id := op.(map[string]any)["operationId"].(string)
			if strings.HasPrefix(path, "/v1/") && !a.Doc.Succeeded[id] {
				t.Errorf("%s %s (%s) never succeeded", method, path, id)
			}
		}
	}
}
