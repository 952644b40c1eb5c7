package callout

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
)

// runAtTestTime runs a test at the time testTime, also for the clock of jwt/v2.
func runAtTestTime(t *testing.T, test func(t *testing.T)) {
	synctest.Test(t, func(t *testing.T) {
		<-time.After(time.Until(testTime))
		test(t)
	})
}

// decodeStrict decodes and validates an answer with jwt/v2, and checks that
// jwt/v2 knows every field in it. The user is nil for a refusal.
func (f *keyFixture) decodeStrict(t *testing.T, reply []byte) (*jwt.AuthorizationResponseClaims, *jwt.UserClaims) {
	t.Helper()
	token, err := f.serverCurve.Open(reply, f.curve.pub)
	must(t, err)
	answer, err := jwt.DecodeAuthorizationResponseClaims(string(token))
	must(t, err)
	wantValid(t, string(token), answer, new(jwt.AuthorizationResponseClaims))
	if answer.Jwt == "" {
		return answer, nil
	}
	user, err := jwt.DecodeUserClaims(answer.Jwt)
	must(t, err)
	wantValid(t, answer.Jwt, user, new(jwt.UserClaims))
	return answer, user
}

func wantValid(t *testing.T, token string, claims jwt.Claims, again any) {
	t.Helper()
	vr := jwt.CreateValidationResults()
	claims.Validate(vr)
	for _, issue := range vr.Issues {
		t.Errorf("jwt/v2 finds: %s", issue.Description)
	}
	var raw json.RawMessage
	must(t, decodePart([]byte(strings.Split(token, ".")[1]), &raw))
	dec := json.NewDecoder(strings.NewReader(string(raw)))
	dec.DisallowUnknownFields()
	must(t, dec.Decode(again))
	if !reflect.DeepEqual(again, claims) {
		t.Errorf("jwt/v2 reads %+v, its types hold %+v", claims, again)
	}
}

// wantResponse compares all fields of an answer except its content.
func (f *keyFixture) wantResponse(t *testing.T, got *jwt.AuthorizationResponseClaims, content jwt.AuthorizationResponse) {
	t.Helper()
	lifetime := int64(2)
	if got.Jwt != "" { // an admission, under a lease of 10 s
		lifetime = 8
	}
	content.GenericFields = jwt.GenericFields{Type: "authorization_response", Version: 2}
	want := &jwt.AuthorizationResponseClaims{
		Issuer: f.issuer.pub, Subject: f.session.pub, Audience: f.server.pub,
		IssuedAt: testTime.Unix(), Expires: testTime.Unix() + lifetime, ID: wantID(t, got.ID),
		AuthorizationResponse: content,
	}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("the answer is\n%+v, want\n%+v", got, want)
	}
}

func wantID(t *testing.T, id string) string {
	t.Helper()
	if !regexp.MustCompile(`^[0-9a-f]{32}$`).MatchString(id) {
		t.Errorf("the token's id is %q", id)
	}
	return id
}

// TestMintedAdmissions compares each claim of each kind of admission, as jwt/v2
// reads it, with values that are written by hand.
func TestMintedAdmissions(t *testing.T) {
	me := newTestKeyPair(t, nkeys.PrefixByteUser, 6).pub // the client of newKeyFixture
	own := []string{"_INBOX_" + me + ".>", "notice." + me + ".>"}
	in := func(rooms ...string) []string { return append(slices.Clone(own), rooms...) }
	to := func(rooms ...string) jwt.Permission {
		var p jwt.Permission
		for _, room := range rooms {
			p.Allow = append(p.Allow, "room."+room+"."+me+".>")
		}
		return p
	}
	nowhere := jwt.Permission{Deny: []string{">"}}
	reserved := []string{"room.> _unibus.>"}
	var crowd []access.Grant
	var crowdTo, crowdIn []string
	for i := range record.MaxRoomsPerUser {
		id := fmt.Sprintf("%032d", i)
		crowd = append(crowd, access.Grant{Room: bus.RoomID(id), Role: bus.Owner})
		crowdTo, crowdIn = append(crowdTo, id), append(crowdIn, "room."+id+".>")
	}
	soon, late := testTime.Add(90*time.Second), testTime.Add(365*24*time.Hour)
	for name, tt := range map[string]struct {
		rooms []access.Grant
		user  func(*record.User)
		pub   jwt.Permission
		sub   []string
		deny  []string  // of subscriptions
		tags  string    // besides the first
		ends  time.Time // zero: within the last tenth of the 12 hours of a session
	}{
		"no rooms": {pub: nowhere, sub: own},
		"a reader": {
			rooms: []access.Grant{{Room: "ops", Role: bus.Reader}}, pub: nowhere,
			sub: in("room.ops.>"), deny: reserved, tags: "ops=r",
		},
		"a writer": {
			rooms: []access.Grant{{Room: "ops", Role: bus.Writer}}, pub: to("ops"),
			sub: in("room.ops.>"), deny: reserved, tags: "ops=w",
		},
		"an owner": {
			rooms: []access.Grant{{Room: "ops", Role: bus.Owner}}, pub: to("ops"),
			sub: in("room.ops.>"), deny: reserved, tags: "ops=w",
		},
		"a reader, durable": {
			rooms: []access.Grant{{Room: "log", Role: bus.Reader, Durable: true}}, pub: nowhere,
			sub: in("feed.log.>"), tags: "log=dr",
		},
		"a writer, durable": {
			rooms: []access.Grant{{Room: "log", Role: bus.Writer, Durable: true}},
			pub:   to("log"), sub: in("feed.log.>"), tags: "log=dw",
		},
		"a reader, encrypted": {
			rooms: []access.Grant{{Room: "hr", Role: bus.Reader, Encrypted: true}}, pub: nowhere,
			sub: in("room.hr.>"), deny: reserved, tags: "hr=r",
		},
		"a writer, encrypted": {
			rooms: []access.Grant{{Room: "hr", Role: bus.Writer, Encrypted: true}},
			pub:   to("hr"), sub: in("room.hr.>"), deny: reserved, tags: "hr=w",
		},
		"an owner, both": {
			rooms: []access.Grant{{Room: "hr", Role: bus.Owner, Durable: true, Encrypted: true}},
			pub:   to("hr"), sub: in("feed.hr.>"), tags: "hr=dw",
		},
		"a role nobody knows":      {rooms: []access.Grant{{Room: "ops", Role: "god"}}, pub: nowhere, sub: own},
		"no role":                  {rooms: []access.Grant{{Room: "ops"}}, pub: nowhere, sub: own},
		"a role in the wrong case": {rooms: []access.Grant{{Room: "ops", Role: "Owner"}}, pub: nowhere, sub: own},
		"a reader here, an owner there": {
			rooms: []access.Grant{
				{Room: "a", Role: bus.Owner},
				{Room: "b", Role: bus.Reader},
				{Room: "c", Role: bus.Writer, Durable: true},
			},
			pub: to("a", "c"), sub: in("room.a.>", "room.b.>", "feed.c.>"), deny: reserved, tags: "a=w b=r c=dw",
		},
		"as many rooms as allowed": {
			rooms: crowd, pub: to(crowdTo...), sub: in(crowdIn...), deny: reserved,
			tags: strings.Join(crowdTo, "=w ") + "=w",
		},
		"an administrator without rooms": {
			user: func(u *record.User) { u.Role = bus.Admin }, pub: nowhere, sub: own,
		},
		"an administrator in a room": {
			user: func(u *record.User) { u.Role = bus.Admin }, rooms: []access.Grant{{Room: "ops", Role: bus.Reader}},
			pub: nowhere, sub: in("room.ops.>"), deny: reserved, tags: "ops=r",
		},
		"a reader, once plain": {
			rooms: []access.Grant{{Room: "ops", Role: bus.Reader, Durable: true, Grown: true}}, pub: nowhere,
			sub: in("room.ops.>", "feed.ops.>"), deny: []string{"room.> _unibus.>", "room.ops.> recorder"}, tags: "ops=gr",
		},
		"a reader, restricted queues": {
			rooms: []access.Grant{{Room: "log", Role: bus.Reader, Durable: true, OwnQueuesOnly: true}}, pub: nowhere,
			sub: in("feed.log.>", "feed.log.> "+me, "feed.log.> "+me+".>"), tags: "log=dq",
		},
		"expires within the session": {user: func(u *record.User) { u.ExpiresAt = &soon }, pub: nowhere, sub: own, ends: soon},
		"expires long after it":      {user: func(u *record.User) { u.ExpiresAt = &late }, pub: nowhere, sub: own},
	} {
		t.Run(name, func(t *testing.T) {
			runAtTestTime(t, func(t *testing.T) {
				g := newServiceFixture(t)
				a := g.access(t, tt.rooms...)
				if tt.user != nil {
					tt.user(&a.User)
				}
				g.lookup = func() (*access.Access, error) { return a, nil }
				g.connect(t)
				if len(g.replies) != 1 {
					t.Fatalf("answered %d times; log:\n%s", len(g.replies), g.log)
				}
				answer, user := g.decodeStrict(t, g.replies[0])
				if user == nil {
					t.Fatalf("refused; log:\n%s", g.log)
				}
				g.wantResponse(t, answer, jwt.AuthorizationResponse{Jwt: answer.Jwt})
				ends := tt.ends.Unix()
				if tt.ends.IsZero() {
					ends = user.Expires
					if left := time.Unix(ends, 0).Sub(testTime); left > 12*time.Hour || left < 12*time.Hour*9/10-time.Second {
						t.Errorf("the session lives %s", left)
					}
				}
				first := "@5:0"
				if name == "expires within the session" || name == "expires long after it" {
					first = fmt.Sprintf("@5:%d", cmp.Or(tt.ends, late).Unix())
				}
				payload := int64(-1) // the limit of the server
				if tt.pub.Allow == nil {
					payload = 1024
				}
				want := &jwt.UserClaims{
					Issuer: g.issuer.pub, Subject: g.session.pub, Audience: "BUS", Name: me,
					IssuedAt: testTime.Unix(), Expires: ends, ID: wantID(t, user.ID),
					Pub: tt.pub, Sub: jwt.Permission{Allow: tt.sub, Deny: tt.deny},
					NatsLimits:             jwt.NatsLimits{Subs: 512 + 7*int64(len(tt.rooms)), Data: -1, Payload: payload},
					AllowedConnectionTypes: jwt.StringList{"STANDARD"},
					Type:                   "user", Version: 2,
					Tags: append(jwt.TagList{first}, strings.Fields(tt.tags)...),
				}
				if !reflect.DeepEqual(user, want) {
					t.Errorf("the user is\n%+v, want\n%+v", user, want)
				}
			})
		})
	}
}

// TestMintSuspendedUser: a suspended user may subscribe as before, so that no library
// drops a subscription, but may not publish. The account is one in which nobody may
// publish.
func TestMintSuspendedUser(t *testing.T) {
	runAtTestTime(t, func(t *testing.T) {
		g := newServiceFixture(t)
		g.barrier = func() error { return nil }
		g.lookup = func() (*access.Access, error) {
			a := g.access(t, access.Grant{Room: "ops", Role: bus.Owner})
			a.User.Status = bus.Suspended
			return a, nil
		}
		g.connect(t)
		g.wantCounted(t, "deny", "suspended")
		if len(g.replies) != 1 {
			t.Fatalf("answered %d times; log:\n%s", len(g.replies), g.log)
		}
		_, user := g.decodeStrict(t, g.replies[0])
		me := g.client.pub
		want := jwt.Permissions{
			Pub: jwt.Permission{Deny: []string{">"}},
			Sub: jwt.Permission{
				Allow: []string{"_INBOX_" + me + ".>", "notice." + me + ".>", "room.>", "feed.>"},
				Deny:  []string{"notice." + me + ".admitted"},
			},
		}
		if user == nil || user.Audience != "WAIT" || user.Name != me || !reflect.DeepEqual(user.Permissions, want) {
			t.Errorf("the user is\n%+v", user)
		}
	})
}

// TestMintDenials: all refusals look the same to a server, whatever the
// reason.
func TestMintDenials(t *testing.T) {
	option := func(field, value string) func(*requestParts) {
		return func(p *requestParts) { p.natsClaim("connect_opts")[field] = value }
	}
	status := func(s bus.Status) func(*access.Access) (*access.Access, error) {
		return func(a *access.Access) (*access.Access, error) { a.User.Status = s; return a, nil }
	}
	for reason, tt := range map[string]struct {
		request func(*requestParts)
		view    func(*access.Access) (*access.Access, error)
	}{
		"not_a_leaf": {request: func(p *requestParts) { p.natsClaim("client_info")["kind"] = "Leafnode" }},
		"kind":       {request: func(p *requestParts) { p.natsClaim("client_info")["type"] = "mqtt" }},
		"anonymous": {request: func(p *requestParts) {
			p.natsClaim("connect_opts")["nkey"], p.natsClaim("connect_opts")["sig"] = "", ""
		}},
		"jwt":       {request: option("jwt", "eyJ0")},
		"key":       {request: option("nkey", "U")},
		"nonce":     {request: func(p *requestParts) { p.natsClaim("client_info")["nonce"] = "" }},
		"signature": {request: option("sig", strings.Repeat("x", 86))},
		"unknown":   {view: func(*access.Access) (*access.Access, error) { return nil, nil }},
		"revoked":   {view: status(bus.Revoked)},
		"suspended": {view: func(a *access.Access) (*access.Access, error) {
			end := testTime // otherwise they would be admitted to the account WAIT
			a.User.Status, a.User.ExpiresAt = bus.Suspended, &end
			return a, nil
		}},
		"expired": {view: func(a *access.Access) (*access.Access, error) {
			end := testTime
			a.User.ExpiresAt = &end
			return a, nil
		}},
		"unknown_status": {view: status("friendly")},
		"too_many_rooms": {view: func(a *access.Access) (*access.Access, error) {
			a.Rooms = make([]access.Grant, record.MaxRoomsPerUser+1)
			return a, nil
		}},
		"broken_record": {view: func(*access.Access) (*access.Access, error) { return nil, errors.New("bad JSON") }},
		"too_large":     {},
	} {
		t.Run(reason, func(t *testing.T) {
			runAtTestTime(t, func(t *testing.T) {
				g := newServiceFixture(t)
				g.barrier = func() error { return nil }
				if tt.view != nil {
					g.lookup = func() (*access.Access, error) { return tt.view(g.access(t)) }
				}
				sent := 0
				g.onReply = func() error {
					if sent++; reason == "too_large" && sent == 1 {
						return nats.ErrMaxPayload
					}
					return nil
				}
				p := g.requestParts(t)
				if tt.request != nil {
					tt.request(p)
				}
				g.handleAndWait(t, g.newJob(p.message(t)))
				g.wantCounted(t, "deny", reason)
				if len(g.replies) != 1 {
					t.Fatalf("answered %d times; log:\n%s", len(g.replies), g.log)
				}
				answer, _ := g.decodeStrict(t, g.replies[0])
				g.wantResponse(t, answer, jwt.AuthorizationResponse{Error: "not authorized"})
			})
		})
	}
}
