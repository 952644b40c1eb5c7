package cmdutil

import (
	"testing"

	"unibus.internal/bus"
)

func TestConfirmationNoteCountsARestartedNodeOnce(t *testing.T) {
	for _, c := range []struct{ callouts, servers, want string }{
		{"3/4", "3/3", " (confirmed on all 3 nodes)"},
		{"3/4", "4/4", " (confirmed on 3 of 4 nodes)"},
		{"3/4", "3/4", " (confirmed on 3 of 4 nodes)"},
		{"2/3", "3/3", " (confirmed on 2 of 3 nodes)"},
	} {
		if got, _ := confirmationNote(bus.Change{Callouts: c.callouts, Servers: c.servers}); got != c.want {
			t.Errorf("callouts %s, servers %s: %q", c.callouts, c.servers, got)
		}
	}
}
