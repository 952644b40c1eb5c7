package rollout

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/ops/gate"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/term"
)

// If a rollout stops, its error keeps the exit code of the cause and gives the
// command that continues.
func TestStoppedRolloutGivesResumeCommand(t *testing.T) {
	reason := bus.E(bus.Unavailable, "cannot continue: n2 is not ready")
	err := withResumeHint(reason, "n2", "n2", "restart", gate.Options{Inventory: "nodes.env", Endpoints: nodes.Reach{SysSeed: "sys.nk"}})
	var e *bus.Error
	if !errors.As(err, &e) || clierr.ExitCode(err) != clierr.ExitUnavailable ||
		!strings.Contains(err.Error(), "n2 is not ready") ||
		!strings.Contains(e.Hint, "--inventory nodes.env --from n2 --yes --sys-seed sys.nk") {
		t.Errorf("%v (exit %d)", err, clierr.ExitCode(err))
	}
}

// A rollout stops at the node that fails, and skips nodes that are current.
func TestRolloutStopsAtTheFirst(t *testing.T) {
	restart := []string{ServerUnit}
	steps := []Step{{Node: "n1", Restart: restart}, {Node: "n2"}, {Node: "n3", Restart: restart}, {Node: "n4", Restart: restart}}
	var touched []string
	err := new(Rollout).forEach(t.Context(), steps, Step.needsGate, func(_ context.Context, s Step) error {
		touched = append(touched, s.Node)
		if s.Node == "n3" {
			return bus.E(bus.Unavailable, "cannot continue")
		}
		return nil
	})
	if bus.CodeOf(err) != bus.Unavailable || !slices.Equal(touched, []string{"n1", "n3"}) || !strings.Contains(err.Error(), "stopped at n3") {
		t.Errorf("touched %q: %v", touched, err)
	}
}

// A terminal shows the state of each node in words, and a pipe the released columns.
func TestRolloutTable(t *testing.T) {
	rolled := []nodeRolloutResult{
		{Node: "n1", Units: []string{ServerUnit}, Done: true, ElapsedMS: 12500}, {Node: "n2", Units: []string{ServerUnit}}, {Node: "n3"},
	}
	var out strings.Builder
	for want, screen := range map[string]term.Screen{
		"NODE RELOAD STATE n1 unibus-nats done in 12 s n2 unibus-nats planned n3 nothing to do":                    term.NewTerminalScreen(&out, 80),
		"NODE RELOAD DONE SECONDS n1 unibus-nats true 12 n2 unibus-nats false 0 n3 nothing: it is current false 0": term.NewScreen(&out),
	} {
		out.Reset()
		err := printRolloutResults(&term.Console{Out: screen}, "reload", rolled)
		if got := strings.Join(strings.Fields(out.String()), " "); err != nil || got != want {
			t.Errorf("%q, want %q: %v", got, want, err)
		}
	}
}
