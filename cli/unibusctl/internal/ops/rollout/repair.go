package rollout

import (
	"context"
	"slices"
	"time"

	"unibus.internal/cli/unibusctl/internal/ops/operation"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/term"
)

// nodeRepair is a command that repairs one node. It works without the audit log, and without the lock of a node that is down.
type nodeRepair struct {
	*healthGate
	host    *remote.Host
	all     []*remote.Host
	started time.Time
}

func newNodeRepair(c *term.Console, node string, o Options) (*nodeRepair, error) {
	g, err := newHealthGate(c, o)
	if err != nil {
		return nil, err
	}
	if _, err := g.inventory.Node(node); err != nil {
		return nil, err
	}
	all, err := remote.Hosts(g.inventory, g.Access)
	if err != nil {
		return nil, err
	}
	host := all[slices.IndexFunc(all, func(h *remote.Host) bool { return h.Name == node })]
	return &nodeRepair{healthGate: g, host: host, all: all, started: c.Now()}, nil
}

func (r *nodeRepair) operate(ctx context.Context, action string, plan func(context.Context) (operation.Plan, error)) error {
	return operation.Run(ctx, r.Console, operation.Operation{Action: action, Hosts: r.all, Log: r.Log, Plan: plan})
}

func (r *nodeRepair) elapsedMS() int64 { return r.Now().Sub(r.started).Milliseconds() }
