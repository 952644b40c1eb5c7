package team

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/change"
	"unibus.internal/test/cluster"
)

// AddSSOUser configures single sign-on so that the group "oncall" may read room. It then signs p in as the user "ida"
// in that group, as if their token had been verified.
func (w *World) AddSSOUser(t *testing.T, p *Person, room bus.RoomID) {
	t.Helper()
	settings := bus.SSOSettings{
		Issuer: "https://id.example.org", Client: "unibus", Lasts: 24 * 3600, SignIn: 7 * 24 * 3600,
		Groups: []bus.SSOGroup{{Group: "oncall", Rooms: []bus.InvitedRoom{{Room: room, Role: bus.Reader}}}},
	}
	w.Must(change.SetSSO(t.Context(), w.Store, settings))

	now := time.Now()
	w.Must(change.SignIn(t.Context(), w.Store, access.Token{
		Issuer: settings.Issuer, Client: settings.Client, Subject: "8f3a", Name: "ida", At: now, SignedIn: now, Groups: []string{"oncall"},
	}, p.Key(), "ida", false /* replace */))
}

// ApplyProvider applies an access file that uses issuer for single sign-on. The group oncall gets the rooms sso-ops and
// sso-alerts, and dev gets only sso-ops. extraYAML is added to the sso section.
func (w *World) ApplyProvider(t *testing.T, issuer, extraYAML string) {
	t.Helper()
	w.ApplySSO(t, fmt.Sprintf("  issuer: %s\n  client: unibus\n%s  groups:\n    oncall: {sso-ops: writer, sso-alerts: reader}\n    dev: {sso-ops: reader}\n",
		issuer, extraYAML))
}

// ApplySSO applies an access file with the rooms sso-ops and sso-alerts and the given sso section. It then checks that
// the cluster matches the file.
func (w *World) ApplySSO(t *testing.T, section string) {
	t.Helper()
	file := filepath.Join(t.TempDir(), "access.yaml")
	if err := os.WriteFile(file,
		[]byte("rooms:\n  sso-ops: {members: {admin: owner}}\n  sso-alerts: {durable: true, members: {admin: owner}}\nsso:\n"+section),
		0o600); err != nil {
		t.Fatal(err)
	}

	if r := w.CLI("apply", file, "--yes"); r.Code != 0 {
		t.Fatalf("apply: exit %d: %s%s", r.Code, r.Stdout, r.Stderr)
	}
	if r := w.CLI("apply", file, "--check"); r.Code != 0 {
		t.Fatalf("apply again: exit %d: %s%s", r.Code, r.Stdout, r.Stderr)
	}
}

// WaitInRooms waits until a user's rooms and roles are exactly want, in the form "room:role room:role".
func (w *World) WaitInRooms(t *testing.T, handle, want string) {
	t.Helper()
	cluster.WaitFor(t, 20*time.Second, handle+" in "+want, func() error {
		user, _, err := w.View.State().Find(handle)
		if err != nil {
			return err
		}
		userAccess, err := w.View.Access(user.Key)
		if err != nil {
			return err
		}

		var rooms []string
		for _, grant := range userAccess.Rooms {
			rooms = append(rooms, string(grant.Room)+":"+string(grant.Role))
		}
		if got := strings.Join(rooms, " "); got != want {
			return fmt.Errorf("in %q", got)
		}
		return nil
	})
}
