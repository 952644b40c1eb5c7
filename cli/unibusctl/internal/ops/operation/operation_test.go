package operation

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/control/admin"
)

// An operation acts only on the plan that was confirmed, and without the audit log only if it may.
func TestWhenAnOperationActs(t *testing.T) {
	confirmed := Plan{Question: "empty n3?", Terms: []string{"shop/CACHE"}, Changes: []string{"empty n3"}}
	for name, c := range map[string]struct {
		meanwhile func(*Plan)
		want      string
	}{
		"the same plan":    {func(*Plan) {}, ""},
		"another question": {func(p *Plan) { p.Question = "" }, "have changed since"},
		"more losses":      {func(p *Plan) { p.Terms = []string{"shop/CACHE", "shop/CARTS"} }, "have changed since"},
		"other changes":    {func(p *Plan) { p.Changes = nil }, "have changed since"},
		"a new refusal":    {func(p *Plan) { p.Refusal = errors.New("n2 is down") }, "n2 is down"},
		"a closed gate":    {func(p *Plan) { p.Wait = func(context.Context) error { return errors.New("n2 lags") } }, "n2 lags"},
		"no repair":        {func(p *Plan) { p.NeedsAudit = true }, "audit log cannot be written"},
	} {
		var stderr strings.Builder
		console := &term.Console{Clock: time.Now, Err: term.NewScreen(&stderr)}
		noQuorum := func(context.Context, nodes.Reach) (*admin.Live, error) {
			return nil, bus.E(bus.Unavailable, "no quorum")
		}
		hasActed := false
		plan := confirmed
		plan.Show = func() { t.Errorf("%s: the plan is shown twice", name) }
		plan.Act = func(context.Context, remote.Lock) error { hasActed = true; return nil }
		c.meanwhile(&plan)
		op := Operation{Log: &Log{Console: console, Open: noQuorum}, Plan: func(context.Context) (Plan, error) { return plan, nil }}
		_, err := op.attempt(t.Context(), console, &confirmed)
		if hasActed != (c.want == "") || (err == nil) != hasActed || !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("%s: has acted: %v; %v", name, hasActed, err)
		}
		if hasActed && !strings.Contains(stderr.String(), "could not be written to the audit log") {
			t.Errorf("%s: no warning: %s", name, &stderr)
		}
	}
}
