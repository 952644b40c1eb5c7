package api

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/url"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/sig"
	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/openapi"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// TestThreats attacks the API of a live cluster. Each subtest is a threat of
// docs/design/threat-model.md, and independent of the others.
func TestThreats(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	w := newWorld(t, cluster.Options{
		Accounts: []string{"shop"},
		Long:     true,
		// testRateLimitAffectsOnlySender tests these limits. They must not stop the other subtests.
		Env: map[cluster.Service]map[string]string{
			cluster.Membership:  {"UNIBUS_RATE_KEY": "100000:100000", "UNIBUS_RATE_ADDRESS": "100000:100000"},
			cluster.Authcallout: {"UNIBUS_USER_CONNECTS": "5:30"},
		},
		Edit: external.BehindBalancer,
	})
	th := &threatWorld{world: w, alice: w.AddUser("alice"), bob: w.AddUser("bob")}
	w.API(1, w.Admin).Want(t, http.StatusCreated, "POST", "/v1/rooms", jsonObject{"room": "ops"})
	for _, s := range []struct {
		name string
		test func(*threatWorld, *testing.T)
	}{
		{"T9 probing reveals nothing", (*threatWorld).testProbingRevealsNothing},
		{"T18 mass assignment is rejected", (*threatWorld).testMassAssignmentIsRejected},
		{"T19 route permissions by role", (*threatWorld).testRoutePermissionsByRole},
		{"T19 invite works once", (*threatWorld).testInviteWorksOnce},
		{"T27 revoked callers are rejected", (*threatWorld).testRevokedCallersAreRejected},
		{"T29 replay takes effect once", (*threatWorld).testReplayTakesEffectOnce},
		{"T29 process bound replay takes effect once", (*threatWorld).testProcessBoundReplayTakesEffectOnce},
		{"T30 nonces outlive signatures", (*threatWorld).testNoncesOutliveSignatures},
		{"T31 tampered requests are rejected", (*threatWorld).testTamperedRequestsAreRejected},
		{"T32 signature downgrades are rejected", (*threatWorld).testSignatureDowngradesAreRejected},
		{"T34 nonce cannot be stolen", (*threatWorld).testNonceCannotBeStolen},
		{"T47 log injection fails", (*threatWorld).testLogInjectionFails},
		{"T48 request smuggling fails", (*threatWorld).testRequestSmugglingFails},
		{"slow clients are disconnected", (*threatWorld).testSlowClientsAreDisconnected},
		{"stalled requests block nobody", (*threatWorld).testStalledRequestsBlockNobody},
		{"quota is per user", (*threatWorld).testQuotaIsPerUser},
		{"reconnect loop is rate limited", (*threatWorld).testReconnectLoopIsRateLimited},
		{"flood cannot evict history", (*threatWorld).testFloodCannotEvictHistory},
		{"revoke works with full buckets", (*threatWorld).testRevokeWorksWithFullBuckets},
		{"rate limit affects only sender", (*threatWorld).testRateLimitAffectsOnlySender},
	} {
		t.Run(s.name, func(t *testing.T) {
			ours := *th
			ours.world = &world{w.In(t)}
			s.test(&ours, t)
		})
	}
}

// threatWorld is a cluster with two members, who are attackers or victims.
type threatWorld struct {
	*world
	alice, bob *team.Person
}

// impostor signs with its own key, but claims to have another one.
type impostor struct {
	*team.Person
	as bus.UserKey
}

func (i impostor) Key() bus.UserKey { return i.as }

// A sender without valid credentials always gets the same response. Neither the response nor its time reveals
// whether the thing that they ask for exists.
func (th *threatWorld) testProbingRevealsNothing(t *testing.T) {
	// A class whose times are clearly alike after few rounds needs no more of them.
	few, rounds := 30, 100
	if cluster.Full {
		few, rounds = 200, 200
	}
	revoked := th.RegisterViaAPI(t, "p-revoked", bus.Member)
	suspended := th.RegisterViaAPI(t, "p-suspended",
		bus.Member)
	expired := th.RegisterViaAPI(t, "p-expired", bus.Member)
	th.MustAdminRequest(t, "POST", "/v1/users/p-revoked/revoke", nil)
	th.MustAdminRequest(t, "POST", "/v1/users/p-suspended/suspend", nil)
	soon := time.Now().Add(3 * time.Second)
	th.MustAdminRequest(t, "PATCH", "/v1/users/p-expired", jsonObject{"expires_at": soon.UTC()})
	stranger := team.NewPerson(t, "stranger")
	invite := func() string {
		var made struct{ Invite bus.InviteCreated }
		th.API(1, th.Admin).Want(t, http.StatusCreated, "POST", "/v1/invites", jsonObject{"role": "member"}).Decode(t, &made)
		return made.Invite.Token
	}
	open, used, withdrawn := invite(), invite(), invite()
	th.API(1, team.NewPerson(t, "p-newcomer")).Want(t, http.StatusCreated, "POST", "/v1/enroll",
		jsonObject{"token": used, "handle": "p-newcomer"})
	th.MustAdminRequest(t, "DELETE", "/v1/invites/"+strings.Split(withdrawn, "_")[1], nil)
	wrongSecret := func(token string) string { return token[:21] + strings.Repeat("a", 32) }

	type probe struct {
		name string
		who  sig.Signer // nil: the request is not signed
		team.Request
	}
	get := func(path string) team.Request { return team.Request{Method: "GET", Path: path} }
	forged := func(as *team.Person) sig.Signer { return impostor{stranger, as.Key()} }
	enroll := func(token string) team.Request {
		return team.Request{Method: "POST", Path: "/v1/enroll", Body: []byte(fmt.Sprintf(`{"token":%q,"handle":"mallory"}`, token))}
	}
	// The times of the probes within a class must not differ either. Between classes
	// they may differ, because the senders know the reason anyway: whether they have
	// signed, and with which key.
	classes := [][]probe{
		{
			{"no signature", nil, get("/v1/me")},
			{"no signature, no such path", nil, get("/v1/nothing")},
			{"no signature, no such room", nil, get("/v1/rooms/nowhere")},
		},
		{
			{"bad signature of an admin", forged(th.Admin), get("/v1/me")},
			{"bad signature of a member", forged(th.alice), get("/v1/me")},
			{"bad signature of a revoked user", forged(revoked), get("/v1/me")},
			{"bad signature of nobody", forged(team.NewPerson(t, "nobody")), get("/v1/me")},
			{"bad signature, no such path", forged(th.Admin), get("/v1/nothing")},
		},
		{
			{"unknown key", stranger, get("/v1/me")},
			{"suspended", suspended, get("/v1/me")},
			{"expired, no such path", expired, get("/v1/nothing")},
		},
		{
			{"revoked", revoked, get("/v1/me")},
			{"revoked, no such path", revoked, get("/v1/nothing")},
		},
		{
			{"unknown invite", stranger, enroll("ubi_0123456789abcdef_" + strings.Repeat("a", 32))},
			{"secret of an open invite wrong", stranger, enroll(wrongSecret(open))},
			{"secret of a used invite wrong", stranger, enroll(wrongSecret(used))},
			{"used invite", stranger, enroll(used)},
			{"withdrawn invite", stranger, enroll(withdrawn)},
		},
	}
	cluster.WaitFor(t, 10*time.Second, "the expiry", func() error {
		if time.Now().Before(soon) {
			return errors.New("not yet")
		}
		return nil
	})
	var want *team.Response
	undecided := 0
	for _, class := range classes {
		took := make([][]time.Duration, len(class))
		extremes := func() (least, most int, ratio float64) {
			// The lower quartile is the cost of the answer itself. On a busy machine a median can be the wait for a processor.
			quartile := make([]time.Duration, len(class))
			for i := range class {
				sorted := slices.Sorted(slices.Values(took[i]))
				quartile[i] = sorted[len(sorted)/4]
				if quartile[i] < quartile[least] {
					least = i
				}
				if quartile[i] > quartile[most] {
					most = i
				}
			}
			return least, most, float64(quartile[most]) / float64(quartile[least])
		}
		for n := range rounds {
			if n >= few && n%10 == 0 {
				if _, _, ratio := extremes(); ratio < 1.3 {
					break
				}
			}
			for k := range class { // interleaved, and each begins a round in turn, so that other load on the machine affects all alike
				i := (n + k) % len(class)
				p := class[i]
				c := &team.Client{URL: th.APIURL(1), HTTP: th.HTTP, Signer: p.who}
				r, err := c.Build(t.Context(), p.Request)
				if err != nil {
					t.Fatal(err)
				}
				began := time.Now()
				resp, err := c.RoundTrip(r)
				took[i] = append(took[i], time.Since(began))
				if err != nil {
					t.Fatalf("%s: %v", p.name, err)
				}
				if resp.IsRetryable(http.MethodPost) { // a node without a lease answers everybody like this
					if undecided++; undecided > rounds/10 {
						t.Fatalf("%s: %s, for the %dth time", p.name, resp, undecided)
					}
					th.WaitHealthy(30*time.Second, 1)
					continue
				}
				delete(resp.Header, "Date")
				delete(resp.Header, "X-Request-Id")
				if want == nil {
					want = resp
				}
				if resp.Status != http.StatusUnauthorized || !bytes.Equal(resp.Body, want.Body) ||
					!maps.EqualFunc(resp.Header, want.Header, slices.Equal) {
					t.Fatalf("%s: %s %v\nwant %s %v", p.name, resp, resp.Header, want, want.Header)
				}
			}
		}
		least, most, ratio := extremes()
		t.Logf("%q takes %.2f times as long as %q, in %d rounds", class[most].name, ratio, class[least].name, len(took[0]))
		if ratio > 2 {
			t.Errorf("time tells %q from %q, which takes %.2f times as long", class[least].name, class[most].name, ratio)
		}
	}
}

// A request with an unknown field, a repeated field or another spelling of a field is
// refused, and changes nothing.
func (th *threatWorld) testMassAssignmentIsRejected(t *testing.T) {
	mass := th.RegisterViaAPI(t, "mass", bus.Member)
	th.API(1, mass).Want(t, http.StatusCreated, "POST", "/v1/rooms", jsonObject{"room": "mass"})
	th.MustAdminRequest(t, "PUT", "/v1/rooms/mass/members/alice", jsonObject{"role": "reader"})
	fresh := func() string { return team.NewPerson(t, "x").Key().Hex() }
	extras := jsonObject{
		"role": "admin", "status": "active", "key": mass.Key().Hex(), "sign_pub": mass.Key().Hex(), "v": 2, "id": "mass", "created_by": "direct",
		"revision": 1, "expires_at": nil, "rotated_to": nil, "becomes": "active", "owner": "mass", "members": []string{"mass"}, "durable": true,
		"handle": "root", "__proto__": jsonObject{"role": "admin"}, "constructor": jsonObject{"prototype": jsonObject{"role": "admin"}}, "": true,
	}
	type route struct {
		who          *team.Person
		method, path string
		fields       jsonObject
		known        []string // other fields that the route accepts
		want         int
	}
	k := bus.EncryptionKey{N: 1, Public: make([]byte, bus.EncryptionKeySize), CreatedAt: time.Now().UTC().Truncate(time.Millisecond)}
	k.Signature, _ = mass.Sign(k.SignedBytes(mass.Key()))
	before := th.records(t, 1)
	tried := 0
	for _, r := range []route{
		{th.Admin, "POST", "/v1/users", jsonObject{"sign_pub": fresh(), "handle": "mass-new", "role": "member"}, nil, 400},
		{th.Admin, "PATCH", "/v1/users/alice", jsonObject{"handle": "mass-alice"}, []string{"role", "expires_at"}, 400},
		{th.Admin, "POST", "/v1/users/alice/rotate", jsonObject{"sign_pub": fresh()}, nil, 400},
		{mass, "POST", "/v1/users/mass/rotate", jsonObject{"sign_pub": fresh()}, nil, 400},
		{th.Admin, "POST", "/v1/invites", jsonObject{"role": "member"}, []string{"handle", "rooms", "expires_in_seconds"}, 400},
		{team.NewPerson(t, "new"), "POST", "/v1/enroll", jsonObject{"token": "ubi_0123456789abcdef_" + strings.Repeat("a", 32)}, []string{"handle"}, 401},
		{mass, "POST", "/v1/rooms", jsonObject{"room": "mass-new"}, []string{"durable", "encrypted", "description", "owner"}, 400},
		{mass, "PATCH", "/v1/rooms/mass", jsonObject{"description": "other"}, []string{"durable"}, 400},
		{mass, "PUT", "/v1/rooms/mass/members/alice", jsonObject{"role": "writer"}, []string{"admission"}, 400},
		{mass, "PUT", "/v1/me/encryption-key", jsonObject{"n": 1, "public": k.Public, "created_at": k.CreatedAt, "signature": k.Signature}, nil, 400},
	} {
		base, err := json.Marshal(r.fields)
		if err != nil {
			t.Fatal(err)
		}
		add := func(name string, value any) []byte {
			v, err := json.Marshal(value)
			if err != nil {
				t.Fatal(err)
			}
			return append(bytes.TrimSuffix(bytes.Clone(base), []byte("}")), fmt.Sprintf(`,"%s":%s}`, name, v)...)
		}
		bodies := map[string][]byte{"an array around it": []byte("[" + string(base) + "]"), "two of it": append(bytes.Clone(base), base...)}
		for name, value := range extras {
			if r.fields[name] == nil && !slices.Contains(r.known, name) {
				bodies["with "+name] = add(name, value)
			}
		}
		for name, value := range r.fields {
			first, rest := name[:1], name[1:]
			for _, spelling := range []string{
				name, strings.ToUpper(name), strings.ToUpper(first) + rest,
				fmt.Sprintf(`\u%04x%s`, first[0], rest), name + " ", name + `\u0000`,
			} {
				bodies["again as "+spelling] = add(spelling, value)
			}
			if strings.ContainsRune(name, 's') {
				bodies["with a long s in "+name] = add(strings.ReplaceAll(name, "s", "ſ"), value) // ſ folds to s
			}
		}
		for name, body := range bodies {
			tried++
			resp, err := th.API(1, r.who).Send(t.Context(), team.Request{Method: r.method, Path: r.path, Body: body})
			if err != nil || resp.Status != r.want {
				t.Errorf("%s %s %s: %v %v, want %d", r.method, r.path, name, resp, err, r.want)
			}
		}
	}
	if after := th.records(t, 1); after != before {
		t.Errorf("records after\n%s\nbefore\n%s", after, before)
	}
	if me := th.API(2, mass).Want(t, 200, "GET", "/v1/me", nil); bytes.Contains(me.Body, []byte(`"n":1`)) {
		t.Errorf("the encryption key was taken: %s", me)
	}
	t.Logf("%d bodies", tried)
}

// The table lists everything that each kind of user may do on each route. It holds on
// every node.
func (th *threatWorld) testRoutePermissionsByRole(t *testing.T) {
	admin := th.RegisterViaAPI(t, "m-admin", bus.Admin)
	owner := th.RegisterViaAPI(t, "m-owner", bus.Member)
	writer := th.RegisterViaAPI(t, "m-writer",
		bus.Member)
	reader := th.RegisterViaAPI(t, "m-reader", bus.Member)
	outsider := th.RegisterViaAPI(t, "m-outsider", bus.Member)
	removed := th.RegisterViaAPI(t, "m-removed", bus.Member)
	suspended := th.RegisterViaAPI(t, "m-suspended", bus.Member)
	stranger := team.NewPerson(t, "m-stranger")
	for _, handle := range []string{"m-guest", "m-victim", "m-turned", "m-named"} {
		th.RegisterViaAPI(t, handle, bus.Member)
	}
	th.MustAdminRequest(t, "POST", "/v1/rooms", jsonObject{"room": "matrix", "owner": "m-owner", "durable": true, "encrypted": true})
	for handle, role := range map[string]bus.RoomRole{
		"m-writer": bus.Writer, "m-reader": bus.Reader,
		"m-removed": bus.Owner, "m-suspended": bus.Owner, "m-guest": bus.Reader,
	} {
		th.MustAdminRequest(t, "PUT", "/v1/rooms/matrix/members/"+handle, jsonObject{"role": role})
	}
	th.MustAdminRequest(t, "DELETE", "/v1/rooms/matrix/members/m-removed", nil)
	th.MustAdminRequest(t, "POST", "/v1/users/m-suspended/suspend", nil)
	var made struct{ Invite bus.InviteCreated }
	th.API(1, th.Admin).Want(t, http.StatusCreated, "POST", "/v1/invites", jsonObject{"role": "member"}).Decode(t, &made)

	// The people are in the order of the columns. Those with the most rights come
	// last, because their requests succeed and would change the responses to the others.
	people := []*team.Person{stranger, suspended, removed, outsider, reader, writer, owner, admin}
	fresh := func() any { return team.NewPerson(t, "x").Key().NKey() }
	doc := openapi.Read(t, th.World)
	asked := map[string]bool{}
	// example returns a valid body for a route, whose key or member list matches
	// nobody.
	example := func(method, path string) func(*team.Person) any {
		_, op := doc.Operation(method, path)
		return func(p *team.Person) any { return json.RawMessage(exampleBody(t, op, p)) }
	}
	allLetters := func(*team.Person) any { return jsonObject{"all": true} }
	file := func(*team.Person) any { // it has the form of an encrypted one: version 1, epoch 1
		return append(team.File{0: 1, 8: 1}, make([]byte, 200)...)
	}
	for _, row := range []struct {
		method, path string
		body         func(p *team.Person) any
		want         [8]int // stranger, suspended, removed, outsider, reader, writer, owner, admin
	}{
		{"GET", "/v1/me", nil, [8]int{401, 401, 200, 200, 200, 200, 200, 200}},
		{"GET", "/v1/me/budget", nil, [8]int{401, 401, 200, 200, 200, 200, 200, 200}},
		{"GET", "/v1/revisions", nil, [8]int{401, 401, 200, 200, 200, 200, 200, 200}},
		{"PUT", "/v1/me/encryption-key", encryptionKeyOf, [8]int{401, 401, 200, 200, 200, 200, 200, 200}},
		{"PUT", "/v1/me/consent", func(*team.Person) any { return jsonObject{"users": []string{"m-guest"}, "rooms": []string{}} }, [8]int{401, 401, 200, 200, 200, 200, 200, 200}},
		{"POST", "/v1/users", func(p *team.Person) any {
			return jsonObject{"sign_pub": fresh(), "handle": p.Name + "-friend", "role": "admin"}
		}, [8]int{401, 401, 403, 403, 403, 403, 403, 201}},
		{"GET", "/v1/users", nil, [8]int{401, 401, 403, 403, 403, 403, 403, 200}},
		{"GET", "/v1/users/m-reader", nil, [8]int{401, 401, 200, 200, 200, 200, 200, 200}},
		{"GET", "/v1/users/m-suspended", nil, [8]int{401, 401, 404, 404, 404, 404, 404, 200}},
		{"GET", "/v1/users/m-guest/access", nil, [8]int{401, 401, 403, 403, 403, 403, 403, 200}},
		{"GET", "/v1/users/m-guest/credentials", nil, [8]int{401, 401, 403, 403, 403, 403, 403, 200}},
		{"PUT", "/v1/users/m-guest/grants/shop", func(*team.Person) any { return jsonObject{} }, [8]int{401, 401, 403, 403, 403, 403, 403, 200}},
		{"POST", "/v1/users/m-guest/grants/shop/preview", func(*team.Person) any { return jsonObject{} }, [8]int{401, 401, 403, 403, 403, 403, 403, 200}},
		{"POST", "/v1/access/preview", func(*team.Person) any { return jsonObject{} }, [8]int{401, 401, 403, 403, 403, 403, 403, 200}},
		{"POST", "/v1/app-accounts/shop/services/shop-matrix/preview", func(*team.Person) any { return jsonObject{} }, [8]int{401, 401, 403, 403, 403, 403, 403, 200}},
		{"PUT", "/v1/app-accounts/shop/services/shop-matrix", func(*team.Person) any { return jsonObject{} }, [8]int{401, 401, 403, 403, 403, 403, 403, 0}}, // TestAccountBoundary creates one
		{"GET", "/v1/app-accounts", nil, [8]int{401, 401, 200, 200, 200, 200, 200, 200}},
		{"GET", "/v1/app-accounts?user=m-guest", nil, [8]int{401, 401, 403, 403, 403, 403, 403, 200}},
		{"GET", "/v1/app-streams", nil, [8]int{401, 401, 200, 200, 200, 200, 200, 200}},
		{"GET", "/v1/app-consumers", nil, [8]int{401, 401, 200, 200, 200, 200, 200, 200}},
		{"GET", "/v1/attention", nil, [8]int{401, 401, 200, 200, 200, 200, 200, 200}},
		{"GET", "/v1/app-streams?app_account=shop", nil, [8]int{401, 401, 403, 403, 403, 403, 403, 200}},
		{"GET", "/v1/app-consumers?app_account=shop", nil, [8]int{401, 401, 403, 403, 403, 403, 403, 200}},
		{"GET", "/v1/grants", nil, [8]int{401, 401, 200, 200, 200, 200, 200, 200}},
		{"GET", "/v1/grants?user=m-guest", nil, [8]int{401, 401, 403, 403, 403, 403, 403, 200}},
		{"POST", "/v1/users/m-guest/tokens", func(*team.Person) any { return jsonObject{"rooms": true} }, [8]int{401, 401, 403, 403, 403, 403, 403, 403}},
		{"GET", "/v1/tokens?user=m-guest", nil, [8]int{401, 401, 403, 403, 403, 403, 403, 200}},
		{"DELETE", "/v1/tokens/0123456789abcdef", nil, [8]int{401, 401, 404, 404, 404, 404, 404, 404}},
		{"POST", "/v1/tokens/0123456789abcdef/rotate", func(*team.Person) any { return jsonObject{} }, [8]int{401, 401, 404, 404, 404, 404, 404, 404}},
		{"GET", "/v1/departed-users", nil, [8]int{401, 401, 403, 403, 403, 403, 403, 200}},
		{"POST", "/v1/users/m-guest/keep-secrets", nil, [8]int{401, 401, 403, 403, 403, 403, 403, 409}},
		{"GET", "/v1/issuers", nil, [8]int{401, 401, 403, 403, 403, 403, 403, 200}},
		{"PUT", "/v1/issuers/prod", func(*team.Person) any { return jsonObject{"url": "https://127.0.0.1:1"} }, [8]int{401, 401, 403, 403, 403, 403, 403, 200}},
		{"GET", "/v1/workloads?user=m-guest", nil, [8]int{401, 401, 403, 403, 403, 403, 403, 200}},
		{"PUT", "/v1/users/m-guest/workloads/k8s", func(*team.Person) any { return workloadRule("prod") }, [8]int{401, 401, 403, 403, 403, 403, 403, 409}},
		{"DELETE", "/v1/users/m-guest/workloads/k8s", nil, [8]int{401, 401, 403, 403, 403, 403, 403, 404}},
		{"POST", "/v1/machines/check", func(*team.Person) any { return jsonObject{"handle": "x"} }, [8]int{401, 401, 403, 403, 403, 403, 403, 200}},
		{"POST", "/v1/workloads/test", func(*team.Person) any { return jsonObject{"token": "x"} }, [8]int{401, 401, 403, 403, 403, 403, 403, 200}},
		{"POST", "/v1/issuers/prod/fetch", nil, [8]int{401, 401, 403, 403, 403, 403, 403, 409}},
		{"DELETE", "/v1/issuers/prod", nil, [8]int{401, 401, 403, 403, 403, 403, 403, 200}},
		{"DELETE", "/v1/users/m-guest/grants/shop", nil, [8]int{401, 401, 403, 403, 403, 403, 403, 200}},
		{"GET", "/v1/users/m-guest/diagnosis", nil, [8]int{401, 401, 403, 403, 403, 403, 403, 200}},
		{"GET", "/v1/users/ME/diagnosis", nil, [8]int{401, 401, 200, 200, 200, 200, 200, 200}},
		{"GET", "/v1/connection-events", nil, [8]int{401, 401, 200, 200, 200, 200, 200, 200}},
		{"GET", "/v1/connections", nil, [8]int{401, 401, 200, 200, 200, 200, 200, 200}},
		{"GET", "/v1/users/m-guest/connections", nil, [8]int{401, 401, 403, 403, 403, 403, 403, 200}},
		{"DELETE", "/v1/users/m-guest/connections", nil, [8]int{401, 401, 403, 403, 403, 403, 403, 200}},
		{"PATCH", "/v1/users/m-named", func(*team.Person) any { return jsonObject{"role": "admin"} }, [8]int{401, 401, 403, 403, 403, 403, 403, 200}},
		{"POST", "/v1/users/m-turned/rotate", func(*team.Person) any { return jsonObject{"sign_pub": fresh()} }, [8]int{401, 401, 403, 403, 403, 403, 403, 200}},
		{"POST", "/v1/users/m-victim/suspend", nil, [8]int{401, 401, 403, 403, 403, 403, 403, 200}},
		{"POST", "/v1/users/m-victim/resume", nil, [8]int{401, 401, 403, 403, 403, 403, 403, 200}},
		{"POST", "/v1/users/m-victim/revoke", nil, [8]int{401, 401, 403, 403, 403, 403, 403, 200}},
		{"POST", "/v1/invites", func(*team.Person) any { return jsonObject{"role": "admin"} }, [8]int{401, 401, 403, 403, 403, 403, 403, 201}},
		{"GET", "/v1/invites", nil, [8]int{401, 401, 403, 403, 403, 403, 403, 200}},
		{"POST", "/v1/invites/0123456789abcdef/take-over", nil, [8]int{401, 401, 403, 403, 403, 403, 403, 404}},
		{"POST", "/v1/invites/0123456789abcdef/renew", func(*team.Person) any { return jsonObject{} }, [8]int{401, 401, 403, 403, 403, 403, 403, 404}},
		{"POST", "/v1/invites/0123456789abcdef/revoke-users", nil, [8]int{401, 401, 403, 403, 403, 403, 403, 404}},
		{"DELETE", "/v1/invites/" + made.Invite.ID, nil, [8]int{401, 401, 403, 403, 403, 403, 403, 200}},
		{"POST", "/v1/enroll", func(*team.Person) any { return jsonObject{"token": made.Invite.Token, "handle": "m-again"} }, [8]int{401, 401, 401, 401, 401, 401, 401, 401}},
		{"POST", "/v1/rooms", func(p *team.Person) any { return jsonObject{"room": p.Name + "-own"} }, [8]int{401, 401, 201, 201, 201, 201, 201, 201}},
		{"POST", "/v1/rooms", func(p *team.Person) any { return jsonObject{"room": p.Name + "-given", "owner": "m-guest"} }, [8]int{401, 401, 403, 403, 403, 403, 403, 201}},
		{"GET", "/v1/rooms", nil, [8]int{401, 401, 200, 200, 200, 200, 200, 200}},
		{"GET", "/v1/rooms?all=true", nil, [8]int{401, 401, 403, 403, 403, 403, 403, 200}},
		{"GET", "/v1/rooms/matrix", nil, [8]int{401, 401, 404, 404, 200, 200, 200, 200}},
		{"GET", "/v1/rooms/matrix/members", nil, [8]int{401, 401, 404, 404, 200, 200, 200, 200}},
		{"GET", "/v1/rooms/matrix/responders?topic=ping", nil, [8]int{401, 401, 404, 404, 200, 200, 200, 200}},
		{"GET", "/v1/rooms/matrix/presence", nil, [8]int{401, 401, 404, 404, 403, 403, 200, 403}},
		// Only members can read the messages of a room. An admin who is not a member
		// sees only who has keys.
		{"GET", "/v1/rooms/matrix/messages", nil, [8]int{401, 401, 404, 404, 200, 200, 200, 404}},
		{"GET", "/v1/rooms/matrix/last?topic=text", nil, [8]int{401, 401, 404, 404, 200, 200, 200, 404}},
		{"GET", "/v1/rooms/matrix/audit", nil, [8]int{401, 401, 404, 404, 403, 403, 200, 200}},
		{"GET", "/v1/rooms/matrix/keys", nil, [8]int{401, 401, 404, 404, 200, 200, 200, 200}},
		{"GET", "/v1/rooms/matrix/encryption-keys", nil, [8]int{401, 401, 404, 404, 200, 200, 200, 200}},
		{"PUT", "/v1/rooms/matrix/keys/m-guest", example("PUT", "/v1/rooms/matrix/keys/m-guest"), [8]int{401, 401, 404, 404, 403, 403, 409, 403}},
		{"POST", "/v1/rooms/matrix/epochs", example("POST", "/v1/rooms/matrix/epochs"), [8]int{401, 401, 404, 404, 403, 403, 400, 403}}, // the member list is invalid, but a large body is read only from owners
		{"GET", "/v1/rooms/matrix/blobs", nil, [8]int{401, 401, 404, 404, 200, 200, 200, 404}},
		{"PUT", "/v1/rooms/matrix/blobs/notes", file, [8]int{401, 401, 404, 404, 403, 201, 200, 404}},
		{"GET", "/v1/rooms/matrix/blobs/notes", nil, [8]int{401, 401, 404, 404, 200, 200, 200, 404}},
		{"DELETE", "/v1/rooms/matrix/blobs/notes", nil, [8]int{401, 401, 404, 404, 403, 200, 200, 404}},
		{"DELETE", "/v1/rooms/matrix/messages/1", nil, [8]int{401, 401, 404, 404, 404, 404, 404, 404}}, // the room has no messages: TestMay tests who may hide one
		{"POST", "/v1/rooms/matrix/accept", nil, [8]int{401, 401, 404, 404, 200, 200, 200, 404}},
		// This room is encrypted, so it has no queues. TestQueueRepair has the same requests for a queue.
		{"GET", "/v1/rooms/matrix/queues", nil, [8]int{401, 401, 404, 404, 200, 200, 200, 404}},
		{"GET", "/v1/rooms/matrix/queues/work", nil, [8]int{401, 401, 404, 404, 404, 404, 404, 404}},
		{"GET", "/v1/rooms/matrix/queues/work/jobs", nil, [8]int{401, 401, 404, 404, 404, 404, 404, 404}},
		{"GET", "/v1/rooms/matrix/queues/work/dead-letters", nil, [8]int{401, 401, 404, 404, 404, 404, 404, 404}},
		{"POST", "/v1/rooms/matrix/queues/work/pause", nil, [8]int{401, 401, 404, 404, 403, 403, 404, 404}},
		{"POST", "/v1/rooms/matrix/queues/work/resume", nil, [8]int{401, 401, 404, 404, 403, 403, 404, 404}},
		{"POST", "/v1/rooms/matrix/queues/work/purge", nil, [8]int{401, 401, 404, 404, 403, 403, 404, 404}},
		{"POST", "/v1/rooms/matrix/queues/work/dead-letters/retry", allLetters, [8]int{401, 401, 404, 404, 403, 403, 404, 404}},
		{"POST", "/v1/rooms/matrix/queues/work/dead-letters/discard", allLetters, [8]int{401, 401, 404, 404, 403, 403, 404, 404}},
		{"GET", "/v1/consumer-usage", nil, [8]int{401, 401, 403, 403, 403, 403, 403, 200}},
		{"GET", "/v1/rooms/matrix/queue-settings", nil, [8]int{401, 401, 403, 403, 403, 403, 403, 200}},
		{"PUT", "/v1/rooms/matrix/queue-settings/work", func(*team.Person) any { return bus.DefaultQueueSettings("work") }, [8]int{401, 401, 403, 403, 403, 403, 403, 409}},
		{"DELETE", "/v1/rooms/matrix/queue-settings/work", nil, [8]int{401, 401, 403, 403, 403, 403, 403, 200}},
		{"GET", "/v1/rooms/matrix/consumers", nil, [8]int{401, 401, 404, 404, 403, 403, 200, 404}},
		{"DELETE", "/v1/rooms/matrix/consumers/shared-work", nil, [8]int{401, 401, 404, 404, 403, 403, 404, 404}},
		// This room is encrypted, so it cannot have hooks.
		{"GET", "/v1/hooks", nil, [8]int{401, 401, 200, 200, 200, 200, 200, 200}},
		{"GET", "/v1/hooks?room=matrix", nil, [8]int{401, 401, 404, 404, 200, 200, 200, 200}},
		{"GET", "/v1/hooks?seen_by=m-guest", nil, [8]int{401, 401, 403, 403, 403, 403, 403, 200}},
		{"POST", "/v1/rooms/matrix/hooks", func(*team.Person) any { return jsonObject{"name": "cron"} }, [8]int{401, 401, 404, 404, 403, 403, 409, 409}},
		{"POST", "/v1/rooms/matrix/hooks/cron/renew", func(*team.Person) any { return jsonObject{} }, [8]int{401, 401, 404, 404, 403, 403, 404, 404}},
		{"DELETE", "/v1/rooms/matrix/hooks/cron/old-secrets", nil, [8]int{401, 401, 404, 404, 403, 403, 404, 404}},
		{"DELETE", "/v1/rooms/matrix/hooks/cron", nil, [8]int{401, 401, 404, 404, 403, 403, 404, 404}},
		{"POST", "/v1/requests", func(*team.Person) any { return jsonObject{"room": "matrix", "role": "writer", "seconds": 60} }, [8]int{401, 401, 200, 200, 200, 200, 200, 200}},
		{"POST", "/v1/requests", func(*team.Person) any { return jsonObject{"room": "nowhere", "role": "writer", "seconds": 60} }, [8]int{401, 401, 200, 200, 200, 200, 200, 200}},
		{"GET", "/v1/requests", nil, [8]int{401, 401, 200, 200, 200, 200, 200, 200}},
		{"GET", "/v1/requests?room=matrix", nil, [8]int{401, 401, 404, 404, 200, 200, 200, 200}},
		{"DELETE", "/v1/rooms/matrix/requests/m-guest", nil, [8]int{401, 401, 404, 404, 403, 403, 200, 200}},
		{"DELETE", "/v1/rooms/nowhere/requests/ME", nil, [8]int{401, 401, 200, 200, 200, 200, 200, 200}},
		{"GET", "/v1/forwards", nil, [8]int{401, 401, 200, 200, 200, 200, 200, 200}},
		{"GET", "/v1/forwards?room=matrix", nil, [8]int{401, 401, 404, 404, 200, 200, 200, 200}},
		{"GET", "/v1/rooms/matrix/forwards/call", nil, [8]int{401, 401, 404, 404, 200, 200, 200, 404}},
		{"PUT", "/v1/rooms/matrix/forwards/call", func(*team.Person) any { return jsonObject{"next": 1, "since": time.Now().UTC()} }, [8]int{401, 401, 404, 404, 200, 200, 200, 404}},
		{"PATCH", "/v1/rooms/matrix", func(p *team.Person) any { return jsonObject{"description": p.Name} }, [8]int{401, 401, 404, 404, 403, 403, 200, 200}},
		{"POST", "/v1/rooms/matrix/members/m-guest/preview", func(*team.Person) any { return jsonObject{"role": "writer"} }, [8]int{401, 401, 404, 404, 403, 403, 200, 200}},
		{"PUT", "/v1/rooms/matrix/members/m-guest", func(*team.Person) any { return jsonObject{"role": "writer"} }, [8]int{401, 401, 404, 404, 403, 403, 200, 200}},
		{"PUT", "/v1/rooms/matrix/members/ME", func(*team.Person) any { return jsonObject{"role": "owner"} }, [8]int{401, 401, 404, 404, 403, 403, 200, 200}},
		{"DELETE", "/v1/rooms/matrix/members/m-guest", nil, [8]int{401, 401, 404, 404, 403, 403, 200, 200}},
		{"DELETE", "/v1/rooms/matrix/members/m-owner", nil, [8]int{401, 401, 404, 404, 403, 403, 0, 0}},
		{"DELETE", "/v1/rooms/matrix/members/m-suspended", nil, [8]int{401, 401, 404, 404, 403, 403, 200, 200}},
		{"GET", "/v1/names", nil, [8]int{401, 401, 403, 403, 403, 403, 403, 200}},
		{"POST", "/v1/batch", example("POST", "/v1/batch"), [8]int{401, 401, 403, 403, 403, 403, 403, 200}},
		{"GET", "/v1/audit", nil, [8]int{401, 401, 403, 403, 403, 403, 403, 200}},
		{"GET", "/v1/audit/verify", nil, [8]int{401, 401, 403, 403, 403, 403, 403, 200}},
		{"GET", "/v1/audit/blocks", nil, [8]int{401, 401, 403, 403, 403, 403, 403, 200}},
		{"GET", "/v1/cluster", nil, [8]int{401, 401, 403, 403, 403, 403, 403, 200}},
		{"GET", "/v1/sso", nil, [8]int{401, 401, 403, 403, 403, 403, 403, 200}},
		{"POST", "/v1/sso/test", example("POST", "/v1/sso/test"), [8]int{401, 401, 403, 403, 403, 403, 403, 0}}, // TestAPI has a provider
		{"PUT", "/v1/sso", func(*team.Person) any {
			return jsonObject{"sso": jsonObject{
				"issuer": "", "client": "", "lasts_seconds": 0, "sign_in_seconds": 0,
				"groups": []jsonObject{},
			}}
		}, [8]int{401, 401, 403, 403, 403, 403, 403, 200}},
		{"DELETE", "/v1/rooms/matrix", nil, [8]int{401, 401, 404, 404, 403, 403, 200, 200}},
	} {
		if _, op := doc.Operation(row.method, row.path); op != nil {
			asked[op["operationId"].(string)] = true
		}
		for i, p := range people {
			if row.want[i] == 0 {
				continue
			}
			var body any
			if row.body != nil {
				body = row.body(p)
			}
			path := strings.ReplaceAll(row.path, "ME", p.Key().NKey())
			if r := th.API(1+i%3, p).DoWithRetry(t, row.method, path, body); r.Status != row.want[i] {
				t.Errorf("%s %s by %s: %s, want %d", row.method, path, p.Name, r, row.want[i])
			}
		}
	}
	for path, item := range doc.Raw["paths"].(map[string]any) {
		for method, op := range item.(map[string]any) {
			if id := op.(map[string]any)["operationId"].(string); strings.HasPrefix(path, "/v1/") && !asked[id] {
				t.Errorf("%s %s is not in the matrix", method, path)
			}
		}
	}
}

func encryptionKeyOf(p *team.Person) any {
	k := bus.EncryptionKey{N: 1, Public: make([]byte, bus.EncryptionKeySize), CreatedAt: time.Now().UTC().Truncate(time.Millisecond)}
	k.Signature, _ = p.Sign(k.SignedBytes(p.Key()))
	return k
}

// An invite takes effect only once. A user who was removed from its room, or has a
// lower role there now, gets nothing back by redeeming it again. An invite is void
// when its author is no longer an admin.
func (th *threatWorld) testInviteWorksOnce(t *testing.T) {
	th.MustAdminRequest(t, "POST", "/v1/rooms", jsonObject{"room": "invited"})
	host := th.RegisterViaAPI(t, "i-host", bus.Admin)
	guest := team.NewPerson(t, "i-guest")
	var made, late struct{ Invite bus.InviteCreated }
	th.API(2, host).Want(t, http.StatusCreated, "POST", "/v1/invites",
		jsonObject{"role": "member", "rooms": []jsonObject{{"room": "invited", "role": "owner"}}}).Decode(t, &made)
	th.API(2, host).Want(t, http.StatusCreated, "POST", "/v1/invites", jsonObject{"role": "admin"}).Decode(t, &late)
	enroll := func(want int) {
		t.Helper()
		th.API(3, guest).Want(t, want, "POST", "/v1/enroll", jsonObject{"token": made.Invite.Token, "handle": "i-guest"})
	}
	enroll(http.StatusCreated)
	th.API(1, guest).Want(t, 200, "GET", "/v1/rooms/invited", nil)
	th.MustAdminRequest(t, "PUT", "/v1/rooms/invited/members/i-guest", jsonObject{"role": "reader"})
	enroll(http.StatusOK)
	if r := th.API(1, guest).Do(t, "PATCH", "/v1/rooms/invited",
		jsonObject{"description": "mine again"}); r.Status != http.StatusForbidden {
		t.Errorf("repeating the invite gave the role back: %s", r)
	}
	th.MustAdminRequest(t, "DELETE", "/v1/rooms/invited/members/i-guest", nil)
	enroll(http.StatusOK)
	if r := th.API(1, guest).Do(t, "GET", "/v1/rooms/invited", nil); r.Status != http.StatusNotFound {
		t.Errorf("repeating the invite led back into the room: %s", r)
	}
	th.MustAdminRequest(t, "PATCH", "/v1/users/i-host", jsonObject{"role": "member"})
	th.API(1, team.NewPerson(t, "i-late")).Want(t, http.StatusUnauthorized, "POST", "/v1/enroll",
		jsonObject{"token": late.Invite.Token, "handle": "i-late"})
	th.MustAdminRequest(t, "POST", "/v1/users/i-guest/revoke", nil)
	enroll(http.StatusUnauthorized)
}

// After a call that takes access away has returned, no node serves the user any more,
// even if they keep sending requests.
func (th *threatWorld) testRevokedCallersAreRejected(t *testing.T) {
	doc := openapi.Read(t, th.World)
	type route struct{ method, path string }
	var routes []route
	for template, item := range doc.Raw["paths"].(map[string]any) {
		for method := range item.(map[string]any) {
			if strings.HasPrefix(template, "/v1/") {
				path := strings.NewReplacer("{user}", "alice", "{room}", "ops", "{id}", "0123456789abcdef").Replace(template)
				routes = append(routes, route{strings.ToUpper(method), path})
			}
		}
	}
	everywhere := func(what string, p *team.Person, want int, routes []route) {
		var all sync.WaitGroup
		for _, i := range th.Nodes() {
			for _, r := range routes {
				all.Go(func() {
					resp, err := th.API(i, p).Send(t.Context(), team.Request{Method: r.method, Path: r.path})
					// The node may just have closed a connection that was idle.
					if errors.Is(err, io.EOF) || errors.Is(err, syscall.EPIPE) || errors.Is(err, syscall.ECONNRESET) {
						resp, err = th.API(i, p).Send(t.Context(), team.Request{Method: r.method, Path: r.path})
					}
					if err != nil || resp.Status != want {
						t.Errorf("%s, then %s %s on n%d: %v %v", what, r.method, r.path, i, resp, err)
					}
				})
			}
		}
		all.Wait()
	}
	for n, verb := range []string{"revoke", "suspend", "demote", "rotate", "expire"} {
		handle := "r-" + verb
		p := th.RegisterViaAPI(t, handle, bus.Admin)
		// The user sends requests to every node all the time. last is the time at which
		// the newest successful one began.
		var last atomic.Int64
		stop := make(chan struct{})
		var knocking sync.WaitGroup
		for _, i := range th.Nodes() {
			knocking.Go(func() {
				for {
					select {
					case <-stop:
						return
					case <-time.After(3 * time.Millisecond):
					}
					began := time.Now()
					if r, err := th.API(i, p).Send(t.Context(),
						team.Request{Method: "GET", Path: "/v1/invites"}); err == nil && r.Status == 200 {
						for old := last.Load(); old < began.UnixNano() && !last.CompareAndSwap(old, began.UnixNano()); old = last.Load() {
						}
					}
				}
			})
		}
		cluster.WaitReady(t, 10*time.Second, handle+" to be let in", func() error {
			if last.Load() == 0 {
				return errors.New("not yet")
			}
			return nil
		})
		over := time.Time{}
		by := th.API(1+n%3, th.Admin)
		switch verb {
		case "demote":
			by.Want(t, 200, "PATCH", "/v1/users/"+handle, jsonObject{"role": "member"})
		case "rotate":
			by.Want(t, 200, "POST", "/v1/users/"+handle+"/rotate", jsonObject{"sign_pub": team.NewPerson(t, "next").Key().Hex()})
		case "expire":
			over = time.Now().Add(3 * time.Second)
			by.Want(t, 200, "PATCH", "/v1/users/"+handle, jsonObject{"expires_at": over.UTC()})
			cluster.WaitFor(t, 5*time.Second, "the expiry", func() error {
				if time.Now().Before(over) {
					return errors.New("not yet")
				}
				return nil
			})
		default:
			by.Want(t, 200, "POST", "/v1/users/"+handle+"/"+verb, nil)
		}
		if over.IsZero() {
			over = time.Now()
		}
		if verb == "demote" {
			everywhere(verb, p, http.StatusForbidden, []route{
				{"GET", "/v1/users"}, {"GET", "/v1/invites"}, {"GET", "/v1/audit"}, {"POST", "/v1/users/alice/revoke"}, {"DELETE", "/v1/invites/0123456789abcdef"},
			})
			everywhere(verb, p, http.StatusNotFound, []route{{"DELETE", "/v1/rooms/ops"}, {"GET", "/v1/rooms/ops"}})
		} else {
			everywhere(verb, p, http.StatusUnauthorized, routes)
		}
		close(stop)
		knocking.Wait()
		if ahead := time.Duration(last.Load() - over.UnixNano()); ahead > 0 {
			t.Errorf("%s: a request begun %s after it was done was served", verb, ahead)
		}
	}
}

// No text that a stranger, a member or an admin sends can forge a line of the log.
func (th *threatWorld) testLogInjectionFails(t *testing.T) {
	const forged = "level=ERROR msg=forged"
	line := "x\ntime=2026-01-01T00:00:00Z " + forged
	ansi := "\x1b[2J\x1b[31m" + forged
	root := th.API(1, th.Admin)
	for _, text := range []string{line, "x\r\n" + forged, ansi, "\u2028" + forged, "\u0085" + forged, `" ` + forged + ` x="`} {
		for path, body := range map[string]any{
			"/v1/users":  jsonObject{"sign_pub": team.NewPerson(t, "x").Key().Hex(), "handle": text, "role": "member"},
			"/v1/rooms":  jsonObject{"room": text, "description": text},
			"/v1/enroll": jsonObject{"token": text, "handle": text},
			"/v1/rooms/" + strings.ReplaceAll(url.PathEscape(forged), "%20", "+"): nil,
		} {
			if r, err := root.Send(t.Context(),
				team.Request{
					Method: "POST", Path: path, Body: mustJSON(t, body),
					Header: http.Header{"User-Agent": {`" ` + forged}},
				}); err != nil || r.Status < 400 || r.Status > 499 {
				t.Errorf("POST %s with %q: %v %v", path, text, r, err)
			}
		}
	}
	// These requests are written by hand, because no client library sends them.
	for _, raw := range []string{
		"GET /v1/me HTTP/1.1\r\nHost: x\r\nConnection: close\r\nUser-Agent: " + ansi + "\r\n\r\n",
		"GET /v1/" + ansi + " HTTP/1.1\r\nHost: x\r\n\r\n",
		"GET /v1/%0atime=2026-01-01T00:00:00Z%20" + strings.ReplaceAll(forged, " ", "%20") + " HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n",
		"GET /" + strings.ReplaceAll(forged, " ", "%20") + " HTTP/1.1\r\nHost: " + strings.ReplaceAll(forged, " ", "_") + "\r\n\r\n",
		strings.ReplaceAll(forged, " ", "") + " /v1/me HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n",
		"GET /v1/me HTTP/1.1\r\nHost: x\r\nConnection: close\r\nX-Request-Id: " + forged + "\r\nX-Forwarded-For: " + forged + "\r\nSignature-Input: ub1=" + forged + "\r\n\r\n",
		forged + "\n\n",
	} {
		_ = th.sendRaw(t, 1, raw)
	}
	form := regexp.MustCompile(`^time=\d{4}-\d\d-\d\dT[0-9:.+Z-]+ level=(DEBUG|INFO|WARN|ERROR) msg=("[a-zA-Z]|[a-zA-Z])`)
	for _, i := range th.Nodes() {
		log, err := os.ReadFile(th.LogFile(i, cluster.Membership))
		if err != nil {
			t.Fatal(err)
		}
		for l := range strings.Lines(string(log)) {
			l = strings.TrimSuffix(l, "\n")
			if !form.MatchString(l) || strings.ContainsFunc(l,
				func(r rune) bool { return r < ' ' || (r >= 0x7f && r < 0xa0) || r == '\u2028' }) ||
				(strings.Contains(l, forged) && forgedLine.MatchString(l)) {
				t.Errorf("n%d logged %q", i, l)
			}
		}
	}
}

// forgedLine matches a line that has the forged text outside of quotes.
var forgedLine = regexp.MustCompile(`^(?:[^"]|"(?:[^"\\]|\\.)*")*level=ERROR msg=forged`)

func mustJSON(t testing.TB, v any) []byte {
	t.Helper()
	if v == nil {
		return nil
	}
	raw, err := json.Marshal(v)
	if err != nil {
		t.Fatal(err)
	}
	return raw
}

// A client that sends slowly, too much or nothing is disconnected in time, and other
// clients are not affected.
func (th *threatWorld) testSlowClientsAreDisconnected(t *testing.T) {
	idle := 300
	if cluster.Full {
		idle = 1000
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	dial := func() *tls.Conn {
		d := tls.Dialer{Config: th.TLSConfig}
		c, err := d.DialContext(ctx, "tcp", strings.TrimPrefix(th.APIURL(1), "https://"))
		if err != nil {
			t.Errorf("dial: %v", err)
			return nil
		}
		return c.(*tls.Conn)
	}
	var greedy sync.WaitGroup
	// ends sends first, and then one byte every 200 ms if first is not empty. The
	// node must close the connection within the given time, plus 5 s.
	ends := func(name, first string, within time.Duration) {
		greedy.Go(func() {
			c := dial()
			if c == nil {
				return
			}
			defer func() { _ = c.Close() }()
			began := time.Now()
			_, err := io.WriteString(c, first)
			gone := make(chan struct{})
			go func() { defer close(gone); _, _ = io.Copy(io.Discard, c) }()
			tick := time.NewTicker(200 * time.Millisecond)
			defer tick.Stop()
			for err == nil {
				select {
				case <-gone:
					err = io.EOF
				case <-tick.C:
					if first != "" {
						_, err = io.WriteString(c, "x")
					}
				case <-ctx.Done():
					err = ctx.Err()
				}
			}
			if took := time.Since(began); took > within+5*time.Second {
				t.Errorf("%s: cut off after %s only", name, took.Round(time.Millisecond))
			}
		})
	}
	for range 10 {
		ends("slow header", "GET /v1/me HTTP/1.1\r\nHost: x\r\nX-Slow: ", 5*time.Second)
		ends("slow body", "POST /v1/users HTTP/1.1\r\nHost: x\r\nContent-Length: 60000\r\n\r\n", 10*time.Second)
		ends("slow chunks", "POST /v1/users HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\nffff\r\n", 10*time.Second)
		ends("nothing at all", "", 5*time.Second)
	}
	// These connections do not even begin the TLS handshake.
	for range idle {
		greedy.Go(func() {
			c, err := net.Dial("tcp", strings.TrimPrefix(th.APIURL(1), "https://"))
			if err != nil {
				t.Errorf("dial: %v", err)
				return
			}
			defer func() { _ = c.Close() }()
			began := time.Now()
			_ = c.SetReadDeadline(began.Add(30 * time.Second))
			if _, err = c.Read(make([]byte, 1)); errors.Is(err, os.ErrDeadlineExceeded) {
				t.Error("a connection that says nothing stays open for 30 s")
			}
		})
	}
	huge := th.sendRaw(t, 1, "GET /v1/me HTTP/1.1\r\nHost: x\r\nX-Huge: "+strings.Repeat("x", 64<<10)+"\r\n\r\n")
	if !strings.HasPrefix(huge, "HTTP/1.1 431") {
		t.Errorf("a header of 64 KiB: %.60q", huge)
	}
	for size, want := range map[int]int{sig.MaxBody: 400, sig.MaxBody + 1: 413} {
		r := team.Request{Method: "POST", Path: "/v1/users", Body: bytes.Repeat([]byte(" "), min(size, sig.MaxBody))}
		if size > sig.MaxBody { // Sign refuses such a body
			r.Edit = func(q *http.Request) {
				q.Body, q.ContentLength = io.NopCloser(bytes.NewReader(make([]byte, size))), int64(size)
				q.GetBody = func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(make([]byte, size))), nil }
			}
		}
		if resp, err := th.API(1, th.Admin).Send(t.Context(), r); err != nil || resp.Status != want {
			t.Errorf("a body of %d bytes: %v %v, want %d", size, resp, err, want)
		}
	}

	done := make(chan struct{})
	go func() { greedy.Wait(); close(done) }()
	var slowest time.Duration
	served := 0
	for others := true; others; served++ {
		select {
		case <-done:
			others = false
		case <-time.After(50 * time.Millisecond):
		}
		began := time.Now()
		if r := th.API(1, th.bob).Do(t, "GET", "/v1/me", nil); r.Status != 200 {
			t.Fatalf("bob beside greedy clients: %s", r)
		}
		slowest = max(slowest, time.Since(began))
	}
	t.Logf("%d requests of bob meanwhile, the slowest took %s", served, slowest.Round(time.Millisecond))
	if slowest > maxWaitBesideIdle {
		t.Errorf("bob waited %s", slowest)
	}
}

// maxWaitBesideIdle is just below the 5 s after which a node closes idle connections, and so can
// accept new connections again.
const maxWaitBesideIdle = 4500 * time.Millisecond

// checkServesAtConnectionLimit checks that a load balancer and a member are served while unauthenticated
// clients keep more connections open than the node allows.
func (th *threatWorld) checkServesAtConnectionLimit(t *testing.T, node, connections int) {
	address := strings.TrimPrefix(th.APIURL(node), "https://")
	for range connections {
		c, err := net.Dial("tcp", address)
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = c.Close() }()
	}
	began := time.Now()
	if err := th.Healthy(t.Context(), node); err != nil {
		t.Errorf("a load balancer beside %d idle connections: %v", connections, err)
	}
	th.API(node, th.bob).Want(t, http.StatusOK, "GET", "/v1/me", nil)
	if took := time.Since(began); took > maxWaitBesideIdle {
		t.Errorf("answered after %s", took)
	}
	th.WantClusterWorks(t, "beside idle connections")
}

// A key or an address that sends too many requests gets 429, and no other does.
func (th *threatWorld) testRateLimitAffectsOnlySender(t *testing.T) {
	for k, v := range map[string]string{"UNIBUS_RATE_KEY": "20:10", "UNIBUS_RATE_ADDRESS": "10:60", "UNIBUS_MAX_CONNECTIONS": "100"} {
		th.SetEnv(3, cluster.Membership, k, v)
	}
	th.Term(3, cluster.Membership)
	th.StartNode(3, cluster.Membership)
	th.WaitHealthy(time.Minute, 3)
	th.checkServesAtConnectionLimit(t, 3, 300)
	count := func(c *team.Client, n, want int) (limited int) {
		t.Helper()
		for range n {
			r := c.Do(t, "GET", "/v1/me", nil)
			switch r.Status {
			case want:
			case http.StatusTooManyRequests:
				if s := r.Header.Get("Retry-After"); s != "1" || r.Code() != bus.Unavailable {
					t.Errorf("429 with Retry-After %q: %s", s, r)
				}
				limited++
			default:
				t.Fatal(r)
			}
		}
		return limited
	}
	if n := count(th.API(3, th.alice), 20, 200); n == 0 {
		t.Error("20 requests of one key at once, and 10 are allowed")
	}
	if n := count(th.API(3, th.bob), 5, 200); n != 0 {
		t.Error("bob has to wait for what alice did")
	}
	from := func(address string, p *team.Person) *team.Client {
		d := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(address)}}
		c := th.API(3, p)
		c.HTTP = &http.Client{
			Transport: &http.Transport{TLSClientConfig: th.TLSConfig.Clone(), DialContext: d.DialContext},
			Timeout:   20 * time.Second,
		}
		t.Cleanup(c.HTTP.CloseIdleConnections)
		return c
	}
	if n := count(from("127.0.0.2", nil), 400, 401); n == 0 {
		t.Error("400 requests of one address at once, and 60 are allowed")
	}
	if n := count(from("127.0.0.3", th.Admin), 5, 200); n != 0 {
		t.Error("another address has to wait, too")
	}
}
