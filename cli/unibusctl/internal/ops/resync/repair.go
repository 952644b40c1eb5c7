package resync

import (
	"context"
	"slices"
	"time"

	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/ops/gate"
	"unibus.internal/cli/unibusctl/internal/ops/operation"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
)

// pollInterval is the pause between two checks of a node that is not ready yet.
const pollInterval = 500 * time.Millisecond

// Options holds what a repair needs besides the readiness check's options.
type Options struct {
	gate.Options
	Log *operation.Log
	Choices
}

// Choices holds what the operator has allowed a repair to do.
type Choices struct {
	DiscardsLastCopies    bool // a resync may destroy application streams or messages that no other node has
	AcceptsCorruptSources bool // a node may copy from one that has corrupt replicas
	DiscardsOldStore      bool // a resync may delete the node's store first if the disk has no room for a second one

	Source string // the node from which a resync copies a stream, even if the third replica differs; may be empty
}

// nodeRepair holds the state of a command that repairs one node. Such a command works even if the audit log can't be
// written, or a node is down and can't be locked.
type nodeRepair struct {
	*gate.Gate
	Choices
	log *operation.Log

	host    *remote.Host
	all     []*remote.Host
	started time.Time

	sourceCheck *gate.SourceCheck // nil until verifySources is called
}

// newNodeRepair prepares the repair of the named node. It returns an error if the node isn't in the inventory.
func newNodeRepair(c dialog.Console, node string, o Options) (*nodeRepair, error) {
	g, err := gate.Open(c, o.Options)
	if err != nil {
		return nil, err
	}
	if _, err := g.Cluster.Node(node); err != nil {
		return nil, err
	}

	all, err := remote.Hosts(g.Cluster, g.Access)
	if err != nil {
		return nil, err
	}
	host := all[slices.IndexFunc(all, func(h *remote.Host) bool { return h.Name == node })]
	return &nodeRepair{Gate: g, Choices: o.Choices, log: o.Log, host: host, all: all, started: c.Now()}, nil
}

// runOperation locks the reachable nodes and carries out the plan, which is audited as action.
func (r *nodeRepair) runOperation(ctx context.Context, action string, plan func(context.Context) (operation.Plan, error)) error {
	return operation.Run(ctx, r.Console, operation.Operation{Action: action, Hosts: r.all, Log: r.log, Plan: plan})
}

// verifySources returns an error if the nodes that the repair copies from have a corrupt replica of the named stream,
// or of any stream if that is empty. Call it before a copy of the data is replaced or deleted.
func (r *nodeRepair) verifySources(ctx context.Context, stream string) error {
	if r.sourceCheck == nil {
		r.sourceCheck = &gate.SourceCheck{Console: r.Console, Stream: stream, AcceptsDamage: r.AcceptsCorruptSources}
	}
	sources := slices.DeleteFunc(slices.Clone(r.all), func(h *remote.Host) bool {
		return h == r.host || (r.Source != "" && h.Name != r.Source)
	})
	return r.sourceCheck.Run(ctx, sources)
}

func (r *nodeRepair) elapsedMS() int64 { return r.Now().Sub(r.started).Milliseconds() }
