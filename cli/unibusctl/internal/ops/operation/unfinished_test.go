package operation

import (
	"context"
	"errors"
	"io"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/term"
)

// A command is noted from its first change until it succeeds, or until another command has completed its work.
func TestUnfinishedCommandsAreNoted(t *testing.T) {
	inventory := filepath.Join(t.TempDir(), "nodes.env")
	now := time.Now()
	run := func(ctx context.Context, line string, op Operation, plan Plan) error {
		now = now.Add(time.Second)
		words := strings.Fields(line)
		console := &term.Console{
			Clock: func() time.Time { return now }, Err: term.NewScreen(io.Discard),
			InventoryPath: inventory, Command: strings.Join(words[:2], " "), Args: words[2:], Argv: words,
		}
		op.Plan = func(context.Context) (Plan, error) { return plan, nil }
		return Run(ctx, console, op)
	}
	apply := Operation{Action: "apply", Finishes: []string{"apply"}}
	rotate := Operation{Action: "rotate"}
	fails := func(context.Context, remote.Lock) error { return errors.New("n2 is down") }
	succeeds := func(context.Context, remote.Lock) error { return nil }
	failsInside := func(ctx context.Context, _ remote.Lock) error {
		return run(ctx, "config rotate all", apply, Plan{Act: fails})
	}
	const replacing = "unibusctl cluster replace n3 'a;b'"
	const rotating = "unibusctl config rotate all"
	for _, step := range []struct {
		line string
		op   Operation
		plan Plan
		want string
	}{
		{"cluster apply", apply, Plan{Act: succeeds, Refusal: errors.New("refused")}, ""},
		{"cluster replace n3 a;b", apply, Plan{Act: fails}, replacing},
		{"config rotate all", rotate, Plan{Act: failsInside}, replacing + ", " + rotating},
		{"cluster apply", apply, Plan{Act: succeeds, SkipsDownNode: true}, replacing + ", " + rotating},
		{"cluster apply", apply, Plan{Act: succeeds}, rotating},
		{"config rotate all", rotate, Plan{}, ""},
		{"cluster refill n1", Operation{Action: "refill"}, Plan{Act: fails}, "unibusctl cluster refill n1"},
		{"cluster refill n2", Operation{Action: "refill"}, Plan{}, "unibusctl cluster refill n1"},
		{"cluster refill n1", Operation{Action: "refill"}, Plan{Act: succeeds}, ""},
		{"cluster apply --programs", Operation{Action: "apply", NotedAs: "upgrade"}, Plan{Act: fails}, "unibusctl cluster apply --programs"},
		{"cluster apply", apply, Plan{Act: succeeds}, "unibusctl cluster apply --programs"},
	} {
		err := run(t.Context(), step.line, step.op, step.plan)
		var commands []string
		for _, note := range Unfinished(inventory) {
			commands = append(commands, note.Command())
		}
		if got := strings.Join(commands, ", "); got != step.want {
			t.Fatalf("after %s (%v): noted %q, want %q", step.line, err, got, step.want)
		}
	}
}
