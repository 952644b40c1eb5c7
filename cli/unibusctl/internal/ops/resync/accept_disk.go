package resync

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strconv"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/ops/gate"
	"unibus.internal/cli/unibusctl/internal/ops/operation"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/tick"
)

// acceptDiskResult is what AcceptDisk prints.
type acceptDiskResult struct {
	Node    string   `json:"node"`
	Details []string `json:"details" doc:"Why the node's server was kept stopped."`
	Done    bool     `json:"done" doc:"False if there was no disk problem to accept."`
}

// AcceptDisk handles a node that keeps its server stopped because it doesn't trust its data disk. It shows the node's
// reasons, and after confirmation lets the server start with the files that are on the disk. It then waits for the server.
// It needs neither the API nor NATS, because no node may be serving.
func AcceptDisk(ctx context.Context, c dialog.Console, node string, o Options) error {
	r, err := newNodeRepair(c, node, o)
	if err != nil {
		return err
	}

	var details []string
	err = r.runOperation(ctx, "cluster.disk", func(ctx context.Context) (plan operation.Plan, err error) {
		if details, err = r.host.DescribeDisk(ctx); err != nil || len(details) == 0 {
			return plan, err // without details, there is nothing to accept
		}

		if err := r.checkMayStart(ctx); err != nil {
			return plan, err
		}

		change := fmt.Sprintf("let %s go on with the files that it finds now", node)
		return operation.Plan{
			Show: func() {
				for _, line := range details {
					c.Infof("%s", line)
				}
			},
			Question: change + "?",
			Terms:    details, // the plan is rejected if these change before it runs
			Changes:  []string{change},
			Act:      r.acceptDisk,
		}, nil
	})
	if err != nil {
		return err
	}

	if len(details) == 0 {
		return c.PrintResult(acceptDiskResult{Node: node, Details: []string{}}, "%s has its disk: nothing was changed", node)
	}
	c.Infof("Next, once node %s is serving again: unibusctl cluster check --deep", node)
	return c.PrintResult(acceptDiskResult{node, details, true /* Done */}, "%s goes on with the files that it finds now", node)
}

// checkMayStart returns an error if accepting the disk would start one of two empty nodes that could outvote the third.
func (r *nodeRepair) checkMayStart(ctx context.Context) error {
	if r.host.IsLocal() { // its store can't be examined over ssh
		return nil
	}

	state, err := r.host.StoreState(ctx)
	if err != nil || !state.IsStarted { // a stopped node stays stopped
		return err
	}
	return remote.CheckEmptyStart(ctx, r.Console, r.all, r.host.Name)
}

// acceptDisk makes the node accept its disk, and waits until its server listens for clients, which needs no quorum. A node
// that is stopped as a whole stays stopped.
func (r *nodeRepair) acceptDisk(ctx context.Context, lock remote.Lock) error {
	if err := lock.On(r.host).AcceptDisk(ctx); err != nil {
		return err
	}

	ctx, cancel := r.WithWaitTimeout(ctx, gate.DefaultStallTimeout)
	defer cancel()
	isStarted, err := r.isNodeStarted(ctx)
	if err != nil || !isStarted {
		return err
	}

	for !r.isListening(ctx, r.host.Ports.NATS) {
		if tick.Pause(ctx, pollInterval) != nil {
			return &clierr.OutcomeError{Err: bus.E(bus.Unavailable, "node %s has accepted its disk, but its server has not started yet", r.host.Name).
				WithHint("unibusctl cluster status")}
		}
	}
	return nil
}

// isNodeStarted reports whether the node's services are meant to run.
func (r *nodeRepair) isNodeStarted(ctx context.Context) (bool, error) {
	if r.host.IsLocal() {
		return r.isListening(ctx, r.host.Ports.MembershipAdmin), nil
	}
	state, err := r.host.StoreState(ctx)
	return state.IsStarted, err
}

// isListening reports whether a program is known to listen on a port of the node's host.
func (r *nodeRepair) isListening(ctx context.Context, port int) bool {
	if !r.host.IsLocal() {
		machine, err := r.host.Inspect(ctx, r.Now)
		return err == nil && slices.Contains(machine.Listening, port)
	}

	conn, err := new(net.Dialer).DialContext(ctx, "tcp", net.JoinHostPort("127.0.0.1", strconv.Itoa(port)))
	if err != nil {
		return false
	}
	_ = conn.Close() // nothing was written
	return true
}
