package clustercmd

import (
	"strings"
	"testing"

	"unibus.internal/cli/unibusctl/internal/cmd/cmdtest"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/ops/gate"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/internal/health/condition"
)

// A gate that opens with a warning calls no replica current, in a terminal or in a pipe.
func TestOpenGateSaysOnlyWhatItHasSeen(t *testing.T) {
	for _, warnings := range [][]string{nil, {"n3 is copying shop/A"}} {
		inTerminal, screen := cmdtest.NewTerminalApp()
		piped, out, _ := cmdtest.NewApp()
		for _, a := range []*cmdutil.App{inTerminal, piped} {
			if err := printReadinessPassed(a, gate.Passed{Nodes: 3, Warnings: warnings}, 0); err != nil {
				t.Fatal(err)
			}
		}
		shown := strings.Join(strings.Fields(screen.String()+out.String()), " ")
		for _, claim := range []string{"every replica is current", "can be taken down"} {
			if strings.Contains(shown, claim) != (warnings == nil) {
				t.Errorf("with the warnings %q: %s", warnings, shown)
			}
		}
	}
}

// The readiness check passes with a lost room, but must not say that nothing is broken.
func TestOpenGateReportsAnOutage(t *testing.T) {
	a, stdout, _ := cmdtest.NewApp()
	passed := gate.Passed{Nodes: 3, Conditions: []nodes.Problem{{Code: condition.DiskLow}, {Code: condition.RoomLost}}}

	err := printReadinessPassed(a, passed, 0)
	const want = "open: All 3 nodes are serving, but a durable room has lost its stream and rejects messages.\n"
	if err != nil || stdout.String() != want {
		t.Errorf("got %q and %v, want %q", stdout, err, want)
	}
}
