package change

import (
	"bufio"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
)

// setUpSSO configures an SSO provider whose group oncall grants access to the room ops.
func setUpSSO(t *testing.T, s *Store, r *fakeStream) (token func(groups ...string) access.Token) {
	r.beforeWrite = func(int, string) error { return nil }
	s.core.servers.conn = connectToStubServer(t)
	is := bus.SSOSettings{
		Issuer: "https://id.example.org", Client: "unibus", Lasts: 3600, SignIn: 7200,
		Groups: []bus.SSOGroup{{Group: "oncall", Rooms: []bus.InvitedRoom{{Room: "ops", Role: bus.Writer}}}},
	}
	if _, err := SetSSO(t.Context(), s, is); err != nil {
		t.Fatal(err)
	}
	r.writes = 0
	return func(groups ...string) access.Token {
		r.T = r.T.Add(time.Second)
		return access.Token{
			Issuer: is.Issuer, Client: is.Client, Subject: "8f3a", At: r.T, SignedIn: r.T,
			Groups: append([]string{}, groups...),
		}
	}
}

// connectToStubServer returns a connection to a stub server that only answers pings.
func connectToStubServer(t *testing.T) *nats.Conn {
	t.Helper()
	nc, err := nats.Connect("", nats.InProcessServer(stubServer{}))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(nc.Close)
	return nc
}

type stubServer struct{}

func (stubServer) InProcessConn() (net.Conn, error) {
	client, server := net.Pipe()
	go func() {
		_, _ = server.Write([]byte("INFO {\"max_payload\":1048576,\"headers\":true}\r\n"))
		for lines := bufio.NewScanner(server); lines.Scan(); {
			if lines.Text() == "PING" {
				_, _ = server.Write([]byte("PONG\r\n"))
			}
		}
	}()
	return client, nil
}

func membershipSummary(s *Store, k bus.UserKey) string {
	m, _, _ := s.State().Membership("ops", k)
	return string(m.Status) + " " + m.AddedBy
}

// A sign-in that loses a group removes the membership before it writes the user record. A group does not undo a manual
// removal, even after a key rotation.
func TestSignInRemovesRoomsBeforeWritingUser(t *testing.T) {
	s, r, _ := newTestStore(t)
	token := setUpSSO(t, s, r)
	bob := newKey(t)
	r.put(bob.Hex(), goodUser(bob, "bob"))
	if _, err := SignIn(t.Context(), s, token("oncall"), bob, "", false); err != nil ||
		membershipSummary(s, bob) != "present sso" {
		t.Fatalf("bob is %s, %v", membershipSummary(s, bob), err)
	}
	var keys []string
	r.writes, r.beforeWrite = 0, func(_ int, key string) error { keys = append(keys, key); return nil }
	_, err := SignIn(t.Context(), s, token("hr"), bob, "", false)
	if bus.CodeOf(err) != bus.Forbidden || membershipSummary(s, bob) != "removed sso" ||
		strings.Join(keys, " ") != access.MemberKey("ops", bob)+" "+bob.Hex() {
		t.Errorf("bob is %s, %v, by writes of %v", membershipSummary(s, bob), err, keys)
	}
	if _, err := SignIn(t.Context(), s, token("oncall"), bob, "", false); err != nil ||
		membershipSummary(s, bob) != "present sso" {
		t.Errorf("back in the group, bob is %s, %v", membershipSummary(s, bob), err)
	}
	if _, err := s.RemoveMember(t.Context(), "ops", bob); err != nil {
		t.Fatal(err)
	}
	if _, err := SignIn(t.Context(), s, token("oncall"), bob, "", false); err != nil ||
		membershipSummary(s, bob) != "removed sso" {
		t.Errorf("removed by hand, bob is %s, %v", membershipSummary(s, bob), err)
	}
	next := newKey(t)
	if _, err := SignIn(t.Context(), s, token("oncall"), next, "", true); err != nil ||
		membershipSummary(s, next) == "present sso" {
		t.Errorf("removed by hand, bob's next key is %s, %v", membershipSummary(s, next), err)
	}
	if u, _, _ := s.State().User(next); u.Handle != "bob" || u.Account == nil || u.Status != bus.Active {
		t.Errorf("bob's next key is that of %+v", u)
	}
}

// A revoke, or the removal of a group from the SSO settings, wins against a sign-in that began on the old state.
func TestSignInRaces(t *testing.T) {
	lost := &jetstream.APIError{ErrorCode: jetstream.JSErrCodeStreamWrongLastSequence}
	for name, c := range map[string]struct {
		at     func(bob bus.UserKey) string // the write that loses the race
		change func(s *Store, r *fakeStream, bob bus.UserKey)
		code   bus.Code
		role   string
	}{
		"revoked": {func(bob bus.UserKey) string { return bob.Hex() }, func(_ *Store, r *fakeStream, bob bus.UserKey) {
			u := goodUser(bob, "bob")
			u.Status = bus.Revoked
			r.put(bob.Hex(), u)
		}, bus.Forbidden, " "},
		"a group without rooms": {func(bob bus.UserKey) string {
			return access.MemberKey("ops", bob)
		}, func(s *Store, r *fakeStream, _ bus.UserKey) {
			sso, _ := access.SSO(s.State())
			sso.Groups = []bus.SSOGroup{{Group: "oncall"}}
			r.put(access.SSOKey, sso)
		}, "", " "},
	} {
		t.Run(name, func(t *testing.T) {
			s, r, _ := newTestStore(t)
			token := setUpSSO(t, s, r)
			bob := newKey(t)
			r.put(bob.Hex(), goodUser(bob, "bob"))
			once := false
			r.beforeWrite = func(_ int, key string) error {
				if once || key != c.at(bob) {
					return nil
				}
				once = true
				c.change(s, r, bob)
				return lost
			}
			_, err := SignIn(t.Context(), s, token("oncall"), bob, "", false)
			if bus.CodeOf(err) != c.code || membershipSummary(s, bob) != c.role {
				t.Errorf("bob is %s, %v", membershipSummary(s, bob), err)
			}
		})
	}
}
