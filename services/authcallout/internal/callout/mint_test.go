package callout

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nkeys"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
)

func newTestMinter(t testing.TB, keys ...Keys) *minter {
	t.Helper()
	m, err := newMinter(keys, 12*time.Hour, fixedClock(testTime))
	must(t, err)
	return m
}

// decodeResponse reads an answer as nats-server does (auth_callout.go): it decrypts,
// decodes and validates it, and treats a warning as an error. The library
// compares expiries with the wall clock, so decodeResponse ignores these issues, and
// the caller checks the expiries.
func (f *keyFixture) decodeResponse(t testing.TB, reply []byte) (*jwt.AuthorizationResponseClaims, *jwt.UserClaims) {
	t.Helper()
	token, err := f.serverCurve.Open(reply, f.curve.pub)
	must(t, err)
	answer, err := jwt.DecodeAuthorizationResponseClaims(string(token))
	must(t, err)
	requireNoIssues(t, answer)
	if answer.Jwt == "" {
		return answer, nil
	}
	user, err := jwt.DecodeUserClaims(answer.Jwt)
	must(t, err)
	requireNoIssues(t, user)
	return answer, user
}

func requireNoIssues(t testing.TB, c interface{ Validate(*jwt.ValidationResults) }) {
	t.Helper()
	vr := jwt.CreateValidationResults()
	c.Validate(vr)
	for _, issue := range vr.Issues {
		if !issue.TimeCheck {
			t.Errorf("the server would refuse: %s", issue.Description)
		}
	}
}

// TestAdmitCapsExpiryTimes: a session never outlives its user, and an answer never
// outlives its lease.
func TestAdmitCapsExpiryTimes(t *testing.T) {
	s := newKeyFixture(t)
	c, req := s.validRequest(t)
	a := s.access(t)
	end := testTime.Add(90 * time.Second)
	a.User.ExpiresAt = &end
	lease := testTime.Add(700 * time.Millisecond)
	reply, err := newTestMinter(t, s.keys).admit(c, req, a, lease)
	must(t, err)
	answer, user := s.decodeResponse(t, reply)
	if user.Expires != end.Unix() {
		t.Errorf("the session ends at %d, the user at %d", user.Expires, end.Unix())
	}
	if answer.Expires != lease.Unix() {
		t.Errorf("the answer expires at %d, the lease at %d", answer.Expires, lease.Unix())
	}
}

// A credential expires five seconds after the temporary membership for which it was issued. This matters only if no
// auth service has closed the connection by then.
func TestCredentialExpiresWithTemporaryMembership(t *testing.T) {
	s := newKeyFixture(t)
	c, req := s.validRequest(t)
	a := s.access(t)
	a.User.ExpiresAt, a.ShiftEnd = nil, testTime.Add(90*time.Second)
	reply, err := newTestMinter(t, s.keys).admit(c, req, a, testTime.Add(time.Second))
	must(t, err)
	if _, user := s.decodeResponse(t, reply); user.Expires != testTime.Add(95*time.Second).Unix() {
		t.Errorf("the session ends %d s after the shift", user.Expires-a.ShiftEnd.Unix())
	}
	a.User.Status = bus.Suspended // a suspended user has no permissions that could expire, and may stay connected longer
	reply, err = newTestMinter(t, s.keys).admitSuspended(c, req, a, testTime.Add(time.Second))
	must(t, err)
	if _, user := s.decodeResponse(t, reply); user.Expires <= testTime.Add(95*time.Second).Unix() {
		t.Error("who waits is cut off by the end of a shift")
	}
}

func TestSessionExpiryHasJitter(t *testing.T) {
	s := newKeyFixture(t)
	c, req := s.validRequest(t)
	m := newTestMinter(t, s.keys)
	ends := map[int64]bool{}
	for range 20 {
		c.clientID++
		reply, err := m.admit(c, req, s.access(t), testTime.Add(responseTTL))
		must(t, err)
		_, user := s.decodeResponse(t, reply)
		ends[user.Expires] = true
	}
	if len(ends) < 10 {
		t.Errorf("20 sessions end at %d moments", len(ends))
	}
}

// TestLargestResponseFitsMaxPayload: the answer for a user with the largest number of
// rooms fits into the servers' max_payload of 1 MB.
func TestLargestResponseFitsMaxPayload(t *testing.T) {
	s := newKeyFixture(t)
	c, req := s.validRequest(t)
	var rooms []access.Grant
	for i := range record.MaxRoomsPerUser {
		id, err := bus.ParseRoomID(fmt.Sprintf("%032d", i))
		must(t, err)
		rooms = append(rooms, access.Grant{Room: id, Role: bus.Owner})
	}
	reply, err := newTestMinter(t, s.keys).admit(c, req, s.access(t, rooms...), testTime.Add(responseTTL))
	must(t, err)
	if _, user := s.decodeResponse(t, reply); len(user.Pub.Allow) != record.MaxRoomsPerUser {
		t.Errorf("%d rooms to publish in, want %d", len(user.Pub.Allow), record.MaxRoomsPerUser)
	}
	if len(reply) > 512<<10 {
		t.Errorf("the answer has %d bytes", len(reply))
	}
	t.Logf("%d bytes", len(reply))

	// A reader of rooms that restrict queue groups, as new ones do, has three rules for each subject.
	for i, room := range rooms {
		rooms[i] = access.Grant{Room: room.Room, Role: bus.Reader, Durable: true, Grown: true, OwnQueuesOnly: true}
	}
	reply, err = newTestMinter(t, s.keys).admit(c, req, s.access(t, rooms...), testTime.Add(responseTTL))
	must(t, err)
	if len(reply) > 900<<10 {
		t.Errorf("the answer for a reader has %d bytes", len(reply))
	}
	t.Logf("%d bytes for a reader", len(reply))
}

// TestResponsesAreEncrypted: an answer is encrypted, and two equal answers have
// different bytes.
func TestResponsesAreEncrypted(t *testing.T) {
	s := newKeyFixture(t)
	c, req := s.validRequest(t)
	m := newTestMinter(t, s.keys)
	one, err := m.admit(c, req, s.access(t), testTime.Add(responseTTL))
	must(t, err)
	two, err := m.admit(c, req, s.access(t), testTime.Add(responseTTL))
	must(t, err)
	if bytes.Equal(one[4:28], two[4:28]) {
		t.Error("a nonce is used twice")
	}
	if bytes.Contains(one, []byte("eyJ")) {
		t.Error("the answer is legible")
	}
	if _, err := newTestKeyPair(t, nkeys.PrefixByteCurve, 44).Open(one, s.curve.pub); err == nil {
		t.Error("somebody else opens the answer")
	}
}

func TestAdmitRefusesAnotherUsersAccess(t *testing.T) {
	s := newKeyFixture(t)
	c, req := s.validRequest(t)
	a := s.access(t)
	a.User.Key = mustParseKey(t, newTestKeyPair(t, nkeys.PrefixByteUser, 77).pub)
	if _, err := newTestMinter(t, s.keys).admit(c, req, a, testTime.Add(responseTTL)); err == nil {
		t.Error("minted the rights of one user for another")
	}
}

// validatePermissions must reject what a faulty buildPermissions could return.
func TestValidatePermissionsRejectsExcess(t *testing.T) {
	s := newKeyFixture(t)
	me, other := mustParseKey(t, s.client.pub), newTestKeyPair(t, nkeys.PrefixByteUser, 77).pub
	good := func() jwt.Permissions {
		return buildPermissions(s.access(t, access.Grant{Room: "ops", Role: bus.Owner}))
	}
	if err := validatePermissions(good(), me); err != nil {
		t.Fatalf("good permissions are refused: %v", err)
	}
	allow := func(list *jwt.StringList, subject string) { *list = append(*list, subject) }
	for name, corrupt := range map[string]func(*jwt.Permissions){
		"no rules to publish":          func(p *jwt.Permissions) { p.Pub = jwt.Permission{} },
		"no rules to subscribe":        func(p *jwt.Permissions) { p.Sub = jwt.Permission{} },
		"response permissions":         func(p *jwt.Permissions) { p.Resp = &jwt.ResponsePermission{MaxMsgs: 1} },
		"publish everywhere":           func(p *jwt.Permissions) { allow(&p.Pub.Allow, ">") },
		"publish in every room":        func(p *jwt.Permissions) { allow(&p.Pub.Allow, "room.>") },
		"publish in a whole room":      func(p *jwt.Permissions) { allow(&p.Pub.Allow, "room.ops.>") },
		"publish as somebody else":     func(p *jwt.Permissions) { allow(&p.Pub.Allow, "room.ops."+other+".>") },
		"publish by wildcard room":     func(p *jwt.Permissions) { allow(&p.Pub.Allow, "room.*."+s.client.pub+".>") },
		"publish to the store":         func(p *jwt.Permissions) { allow(&p.Pub.Allow, "store.ops."+s.client.pub+".>") },
		"publish to JetStream":         func(p *jwt.Permissions) { allow(&p.Pub.Allow, "$JS.API.>") },
		"publish nothing":              func(p *jwt.Permissions) { allow(&p.Pub.Allow, "") },
		"publish notices":              func(p *jwt.Permissions) { allow(&p.Pub.Allow, "notice."+s.client.pub+".>") },
		"subscribe everywhere":         func(p *jwt.Permissions) { allow(&p.Sub.Allow, ">") },
		"subscribe to all rooms":       func(p *jwt.Permissions) { allow(&p.Sub.Allow, "room.>") },
		"subscribe by wildcard":        func(p *jwt.Permissions) { allow(&p.Sub.Allow, "room.*.>") },
		"subscribe to another inbox":   func(p *jwt.Permissions) { allow(&p.Sub.Allow, "_INBOX_"+other+".>") },
		"subscribe to all inboxes":     func(p *jwt.Permissions) { allow(&p.Sub.Allow, "_INBOX.>") },
		"subscribe to other notices":   func(p *jwt.Permissions) { allow(&p.Sub.Allow, "notice."+other+".>") },
		"subscribe to the store":       func(p *jwt.Permissions) { allow(&p.Sub.Allow, "store.ops.>") },
		"subscribe to the system":      func(p *jwt.Permissions) { allow(&p.Sub.Allow, "$SYS.>") },
		"subscribe in another's queue": func(p *jwt.Permissions) { allow(&p.Sub.Allow, "room.ops.> "+other) },
		"subscribe with a queue name":  func(p *jwt.Permissions) { allow(&p.Sub.Allow, "room.ops.> q") },
	} {
		t.Run(name, func(t *testing.T) {
			p := good()
			corrupt(&p)
			if err := validatePermissions(p, me); err == nil {
				t.Errorf("passes: %+v", p)
			}
		})
	}
}

// TestPermissionsAreCached: the permissions are rendered again only if the
// access has changed.
func TestPermissionsAreCached(t *testing.T) {
	s := newKeyFixture(t)
	m := newTestMinter(t, s.keys)
	a := s.access(t, access.Grant{Room: "ops", Role: bus.Writer})
	one, err := m.encodePermissions(a)
	must(t, err)
	two, err := m.encodePermissions(a)
	must(t, err)
	if &one[0] != &two[0] {
		t.Error("rendered twice")
	}
	three, err := m.encodePermissions(s.access(t))
	must(t, err)
	if bytes.Contains(three, []byte("ops")) {
		t.Error("a changed access is answered with the old rights")
	}
	four, err := m.encodePermissions(a)
	must(t, err)
	if !bytes.Equal(one, four) {
		t.Errorf("%s, want %s", four, one)
	}
}

// TestAdmitDoesNotShareMemory: all answers use the same cached text, so none may
// change it.
func TestAdmitDoesNotShareMemory(t *testing.T) {
	s := newKeyFixture(t)
	c, req := s.validRequest(t)
	m := newTestMinter(t, s.keys)
	a := s.access(t)
	raw, err := m.encodePermissions(a)
	must(t, err)
	before := string(raw)
	for range 3 {
		_, err := m.admit(c, req, a, testTime.Add(responseTTL))
		must(t, err)
	}
	if string(raw) != before {
		t.Errorf("minting changed the cached rights to %s", raw)
	}
}

// TestGoldenPermissions compares the permissions with the bytes that
// docs/design/protocol.md describes.
func TestGoldenPermissions(t *testing.T) {
	s := newKeyFixture(t)
	raw, err := newTestMinter(t, s.keys).encodePermissions(s.access(t,
		access.Grant{Room: "dev", Role: bus.Reader}, access.Grant{Room: "log", Role: bus.Owner, Durable: true},
		access.Grant{Room: "ops", Role: bus.Writer}))
	must(t, err)
	path := filepath.Join("testdata", "permissions.json")
	want, err := os.ReadFile(path)
	must(t, err)
	if got := []byte("{" + string(raw) + "}\n"); !bytes.Equal(got, want) {
		t.Errorf("permissions are\n%s, want (%s)\n%s", got, path, want)
	}
}

func TestParseKeys(t *testing.T) {
	s := newKeyFixture(t)
	if s.keys.Issuer.Public != s.issuer.pub || s.keys.Curve.Public != s.curve.pub {
		t.Errorf("public keys %s %s, want %s %s", s.keys.Issuer.Public, s.keys.Curve.Public, s.issuer.pub, s.curve.pub)
	}
	for name, seeds := range map[string][2][]byte{
		"issuer is a user":    {s.client.seed(t), s.curve.seed(t)},
		"issuer is a curve":   {s.curve.seed(t), s.curve.seed(t)},
		"curve is an account": {s.issuer.seed(t), s.issuer.seed(t)},
		"no issuer":           {nil, s.curve.seed(t)},
		"no curve":            {s.issuer.seed(t), nil},
		"issuer is public":    {[]byte(s.issuer.pub), s.curve.seed(t)},
	} {
		_, err := ParseKeys(seeds[0], seeds[1])
		if err == nil {
			t.Errorf("%s: accepted", name)
		}
		if _, ok := errors.AsType[*bus.Error](err); !ok {
			t.Errorf("%s: %v is no bus.Error", name, err)
		}
		for _, seed := range seeds {
			if len(seed) > 0 && err != nil && strings.Contains(err.Error(), string(seed)) {
				t.Errorf("%s: the error shows a seed", name)
			}
		}
	}
}

func TestNewMinterRejectsInvalidConfig(t *testing.T) {
	s := newKeyFixture(t)
	for name, err := range map[string]error{
		"no keys":   errorOnly(newMinter(nil, time.Hour, time.Now)),
		"short ttl": errorOnly(newMinter([]Keys{s.keys}, 59*time.Second, time.Now)),
		"long ttl":  errorOnly(newMinter([]Keys{s.keys}, 721*time.Hour, time.Now)),
	} {
		if err == nil {
			t.Errorf("%s: accepted", name)
		}
	}
}

func errorOnly[T any](_ T, err error) error { return err }

// subjectMatches reports whether a permission allows a subject without wildcards. It
// follows the rules of NATS and uses none of our code.
func subjectMatches(permission, subject string) bool {
	p, s := strings.Split(permission, "."), strings.Split(subject, ".")
	for i, token := range p {
		switch {
		case token == ">":
			return len(s) > i
		case i >= len(s), token != "*" && token != s[i]:
			return false
		}
	}
	return len(p) == len(s)
}

// FuzzPermit: no permission allows a subject of a room in which the user is not a
// member, of another sender, or outside of the rooms. Both directions have rules.
func FuzzPermit(f *testing.F) {
	f.Add([]byte{}, "ops", "x")
	f.Add([]byte{1, 2, 3, 4, 5, 6}, "room-1", "room.x.y")
	f.Add([]byte{0, 0, 255, 7, 9}, "a", "$JS.API.INFO")
	s := newKeyFixture(f)
	other := newTestKeyPair(f, nkeys.PrefixByteUser, 77).pub
	me := s.client.pub
	f.Fuzz(func(t *testing.T, shape []byte, extra, wild string) {
		a := s.access(t)
		in := map[bus.RoomID]access.Grant{}
		add := func(id string, kind byte) {
			room, err := bus.ParseRoomID(id)
			if _, double := in[room]; err != nil || double || len(in) == record.MaxRoomsPerUser {
				return
			}
			g := access.Grant{Room: room, Role: []bus.RoomRole{bus.Reader, bus.Writer, bus.Owner, "", "x"}[kind%5], Durable: kind >= 128}
			in[room] = g
			a.Rooms = append(a.Rooms, g)
		}
		for i, kind := range shape {
			add(fmt.Sprintf("room-%d", i), kind)
		}
		add(extra, byte(len(shape)))
		raw, err := newTestMinter(t, s.keys).encodePermissions(a)
		must(t, err)
		var p jwt.Permissions
		must(t, json.Unmarshal([]byte("{"+string(raw)+"}"), &p))
		if len(p.Pub.Allow)+len(p.Pub.Deny) == 0 || len(p.Sub.Allow)+len(p.Sub.Deny) == 0 || p.Resp != nil {
			t.Fatalf("permissions %s", raw)
		}
		may := func(list []string, subject string) bool {
			return slices.ContainsFunc(list, func(s string) bool { return subjectMatches(s, subject) })
		}
		rooms := []bus.RoomID{"room-0", "room-1", "elsewhere", "ops", "a"}
		for room := range in {
			rooms = append(rooms, room)
		}
		for _, room := range rooms {
			g, member := in[room]
			known := member && g.Role.Rank() > 0
			check := func(what string, got, want bool, subject string) {
				t.Helper()
				if got != want {
					t.Errorf("%s %s: %t, want %t (%s)", what, subject, got, want, raw)
				}
			}
			r := string(room)
			check("publish", may(p.Pub.Allow, "room."+r+"."+me+".t"), member && g.Role.MayPublish(), r)
			check("publish as another", may(p.Pub.Allow, "room."+r+"."+other+".t"), false, r)
			check("publish to the store", may(p.Pub.Allow, "store."+r+"."+me+".t") || may(p.Pub.Allow, "feed."+r+"."+me+".t"), false, r)
			check("hear the room", may(p.Sub.Allow, "room."+r+"."+other+".t"), known && !g.Durable, r)
			check("hear the feed", may(p.Sub.Allow, "feed."+r+"."+other+".t"), known && g.Durable, r)
			check("hear the store", may(p.Sub.Allow, "store."+r+"."+other+".t"), false, r)
		}
		for _, subject := range []string{
			"_INBOX." + wild, "_INBOX_" + other + ".x", "notice." + other + ".x", "$JS.API." + wild, "$KV." + wild,
			"$SYS." + wild, "x." + wild,
		} {
			if may(p.Pub.Allow, subject) || may(p.Sub.Allow, subject) {
				t.Errorf("%q is granted by %s", subject, raw)
			}
		}
		if may(p.Pub.Allow, "notice."+me+".x") || may(p.Pub.Allow, "_INBOX_"+me+".x") {
			t.Errorf("the user may speak as a service: %s", raw)
		}
	})
}

var benchRooms = func() []access.Grant {
	var out []access.Grant
	for i := range 20 {
		out = append(out, access.Grant{Room: bus.RoomID(fmt.Sprintf("room-%02d", i)), Role: bus.Writer})
	}
	return out
}()

// BenchmarkConnect measures the whole work for one accepted connection, without
// the network. The aim is 0.42 ms of CPU, or 2.1 times BenchmarkCryptoBaseline.
func BenchmarkConnect(b *testing.B) {
	s := newKeyFixture(b)
	o := s.newDecoder()
	m := newTestMinter(b, s.keys)
	a := s.access(b, benchRooms...)
	msg := s.requestParts(b).message(b)
	b.ReportAllocs()
	defer reportCPU(b)()
	for b.Loop() {
		c, err := o.open(msg)
		must(b, err)
		req, reason := verifyKeyLogin(c)
		if reason != "" {
			b.Fatal(reason)
		}
		if out := decide(a, nil, testTime); !out.allow {
			b.Fatal(out.reason)
		}
		if _, err := m.admit(c, req, a, testTime.Add(responseTTL)); err != nil {
			b.Fatal(err)
		}
	}
}

// reportCPU reports the CPU time of the process, because other processes affect
// it less than the wall clock.
func reportCPU(b *testing.B) (stop func()) {
	used := func() time.Duration {
		var u syscall.Rusage
		must(b, syscall.Getrusage(syscall.RUSAGE_SELF, &u))
		return time.Duration(u.Utime.Nano() + u.Stime.Nano())
	}
	before := used()
	return func() { b.ReportMetric(float64(used()-before)/float64(b.N), "cpu-ns/op") }
}

func BenchmarkOpen(b *testing.B) {
	s := newKeyFixture(b)
	o, msg := s.newDecoder(), s.requestParts(b).message(b)
	b.ReportAllocs()
	for b.Loop() {
		_, err := o.open(msg)
		must(b, err)
	}
}

func BenchmarkVerifyClient(b *testing.B) {
	s := newKeyFixture(b)
	c, _ := s.validRequest(b)
	b.ReportAllocs()
	for b.Loop() {
		if _, reason := verifyKeyLogin(c); reason != "" {
			b.Fatal(reason)
		}
	}
}

func BenchmarkAdmit(b *testing.B) {
	s := newKeyFixture(b)
	m, a := newTestMinter(b, s.keys), s.access(b, benchRooms...)
	c, req := s.validRequest(b)
	b.ReportAllocs()
	for b.Loop() {
		_, err := m.admit(c, req, a, testTime.Add(responseTTL))
		must(b, err)
	}
}

// BenchmarkCryptoBaseline measures only the cryptography: two verifications and two
// signatures.
func BenchmarkCryptoBaseline(b *testing.B) {
	s := newKeyFixture(b)
	text := bytes.Repeat([]byte("x"), 2000)
	raw, err := base64.RawURLEncoding.DecodeString(s.sign(b, s.client, string(text)))
	must(b, err)
	kp, err := nkeys.FromPublicKey(s.client.pub)
	must(b, err)
	defer reportCPU(b)()
	for b.Loop() {
		for range 2 {
			must(b, kp.Verify(text, raw))
			_, err := s.issuer.Sign(text)
			must(b, err)
		}
	}
}
