package resync

import (
	"context"
	"slices"
	"time"

	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/operation"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/ops/rollout"
)

// pollInterval is the pause between two checks of a node that is not ready yet.
const pollInterval = 500 * time.Millisecond

// nodeRepair holds the state of a command that repairs one node. Such a command works even if the audit log can't be
// written, or a node is down and can't be locked.
type nodeRepair struct {
	*rollout.HealthGate
	inventory *inventory.Inventory
	endpoints nodes.Reach // limited to the inventory's nodes

	host    *remote.Host
	all     []*remote.Host
	started time.Time

	sourceCheck *rollout.SourceCheck // nil until verifySources is called
}

// newNodeRepair prepares the repair of the named node. It returns an error if the node isn't in the inventory.
func newNodeRepair(c dialog.Console, node string, o rollout.Options) (*nodeRepair, error) {
	g, err := rollout.NewHealthGate(c, o)
	if err != nil {
		return nil, err
	}
	inv, endpoints := g.Cluster()
	if _, err := inv.Node(node); err != nil {
		return nil, err
	}

	all, err := remote.Hosts(inv, g.Access)
	if err != nil {
		return nil, err
	}
	host := all[slices.IndexFunc(all, func(h *remote.Host) bool { return h.Name == node })]
	return &nodeRepair{HealthGate: g, inventory: inv, endpoints: endpoints, host: host, all: all, started: c.Now()}, nil
}

// runOperation locks the reachable nodes and carries out the plan, which is audited as action.
func (r *nodeRepair) runOperation(ctx context.Context, action string, plan func(context.Context) (operation.Plan, error)) error {
	return operation.Run(ctx, r.Console, operation.Operation{Action: action, Hosts: r.all, Log: r.Log, Plan: plan})
}

// checkMayRestart returns an error if a restart would make the server on h load a configuration that it must not. A
// node of a single-machine cluster checks that itself, just before it stops.
func (r *nodeRepair) checkMayRestart(ctx context.Context, h *remote.Host) error {
	return r.CheckServerConf(ctx, h)
}

// verifySources returns an error if the nodes that the repair copies from have a corrupt replica of the named stream,
// or of any stream if that is empty. Call it before a copy of the data is replaced or deleted.
func (r *nodeRepair) verifySources(ctx context.Context, stream string) error {
	if r.sourceCheck == nil {
		r.sourceCheck = &rollout.SourceCheck{Console: r.Console, Stream: stream, AcceptsDamage: r.AcceptsCorruptSources}
	}
	sources := slices.DeleteFunc(slices.Clone(r.all), func(h *remote.Host) bool {
		return h == r.host || (r.Source != "" && h.Name != r.Source)
	})
	return r.sourceCheck.Run(ctx, sources)
}

func (r *nodeRepair) elapsedMS() int64 { return r.Now().Sub(r.started).Milliseconds() }
