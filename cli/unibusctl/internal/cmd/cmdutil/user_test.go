package cmdutil

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"unibus.internal/bus"
)

// Revoking a user lists their leftover invites, invitations and ownerless rooms, each with the next command.
func TestLeftoverGrantsAreListed(t *testing.T) {
	a, out, _ := testApp()
	left := bus.Change{Remains: &bus.AccessLossImpact{
		Invites:     []bus.InviteInfo{{ID: "9f86d081884c7d65", Role: bus.Member, Handle: "zoe"}},
		Invitations: []bus.OpenInvitation{{Room: "ops", Handle: "bob", Role: bus.Reader}},
		Rooms:       []bus.RoomID{"lab"},
	}}
	printAccessLossImpact(a, bus.Change{})
	printAccessLossImpact(a, left)
	for _, want := range []string{
		"9f86d081884c7d65 for member zoe is invalidated", "unibusctl room add ops bob --role reader", "unibusctl room add lab USER --role owner",
	} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("%q is missing in:\n%s", want, out)
		}
	}
	out.Reset()
	a.JSON = true
	if printAccessLossImpact(a, left); out.Len() != 0 {
		t.Errorf("beside JSON: %s", out)
	}
}

// A world-writable CA or profile causes a warning, because anyone who changes it can impersonate the cluster.
func TestWorldWritableFileWarns(t *testing.T) {
	a, _, errw := testApp()
	file := filepath.Join(t.TempDir(), "ca.crt")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for mode, warns := range map[os.FileMode]bool{0o644: false, 0o664: false, 0o666: true} {
		errw.Reset()
		if err := os.Chmod(file, mode); err != nil {
			t.Fatal(err)
		}
		if warnIfWorldWritable(a, file, ""); strings.Contains(errw.String(), "chmod o-w "+file) != warns {
			t.Errorf("%v: %q", mode, errw)
		}
	}
}
