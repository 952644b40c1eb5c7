package survivor

import (
	"context"
	"fmt"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/ops/deploy"
	"unibus.internal/cli/unibusctl/internal/ops/gate"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/operation"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/wording"
)

// Successor names a lost node, and the ssh login of the host that replaces it at the same address.
type Successor struct{ Node, Login string }

// Options describes a replacement of two nodes.
type Options struct {
	Successors [2]Successor
	Cluster    gate.Options   // how to reach the cluster
	Files      deploy.Options // what to install on the new hosts
	Sources    deploy.Sources

	DryRun               bool
	SkipsChecks          bool // skip the checks of the new hosts
	AllowsOtherPrograms  bool // the new nodes may get other binaries than the survivor has
	EmptiesMemoryStreams bool // the survivor may be stopped although it has memory streams
	AcceptsLosses        bool // finish even if streams differ from the survivor's record
}

// Result is the JSON output of a replacement.
type Result struct {
	Survivor      string   `json:"survivor" doc:"The node that had the data."`
	Replaced      []string `json:"replaced" doc:"The two new nodes."`
	Warnings      []string `json:"warnings" doc:"The warnings in the plan."`
	MemoryStreams []string `json:"memory_streams" doc:"The memory streams that this run empties, as ACCOUNT/STREAM."`
	Compared      int      `json:"compared" doc:"How many of the survivor's file streams the final check looked for, including unibus's own."`
	Losses        []string `json:"losses" doc:"The streams that failed the final check. This is empty unless you passed --accept-losses."`
	Done          bool     `json:"done" doc:"False for a dry run."`
}

// replacement is one run of Replace.
type replacement struct {
	dialog.Console
	options   Options
	gate      *gate.Gate
	inventory *inventory.Inventory
	reach     nodes.Reach

	hosts    []*remote.Host // all three
	survivor *remote.Host
	newHosts []*remote.Host

	result Result
}

// Replace shows the plan for replacing two lost nodes, asks for confirmation, carries the plan out and prints the
// result. If it is interrupted, the same call continues.
func Replace(ctx context.Context, c dialog.Console, o Options) error {
	r, err := newReplacement(ctx, c, o)
	if err != nil {
		return err
	}

	// The audit log records this operation like the replacement of one node. But `cluster apply` can't finish it, so
	// the reminder that an interrupted run leaves behind is filed under another name (NotedAs).
	err = operation.Run(ctx, c, operation.Operation{
		Action: "cluster.apply", NotedAs: "cluster.replace", Hosts: r.hosts, Log: o.Files.Log, OnlyPlans: o.DryRun, Plan: r.plan,
	})
	if err != nil {
		return err
	}
	if o.DryRun {
		return c.PrintResult(r.result, "Nothing was changed.")
	}

	for _, loss := range r.result.Losses {
		c.WarnAlways("%s", loss)
	}
	c.Infof("Next, repeat any revocations from just before the failure, and look for lost streams with: unibusctl status")
	c.Infof("Then run unibusctl cluster check --deep. If it passes, delete %s on %s.", remote.StoreCopy, r.survivor.Name)
	return c.PrintResult(r.result, "Replaced %s and %s. The cluster has %d of the %s that %s had on its disk.",
		r.result.Replaced[0], r.result.Replaced[1],
		r.result.Compared-len(r.result.Losses), wording.Pluralize(r.result.Compared, "stream"), r.survivor.Name)
}

// newReplacement reads the inventory, and divides its nodes into the survivor and the new hosts. It contacts none.
func newReplacement(ctx context.Context, c dialog.Console, o Options) (*replacement, error) {
	o.Cluster.StallTimeout = gate.NewNodeTimeout
	g, err := gate.Open(c, o.Cluster)
	if err != nil {
		return nil, err
	}

	r := &replacement{Console: c, options: o, gate: g}
	r.inventory, r.reach = g.Cluster, g.Reach
	if err := checkSuccessors(r.inventory, o.Successors); err != nil {
		return nil, err
	}
	if r.hosts, err = remote.Hosts(r.inventory, o.Cluster.Access); err != nil {
		return nil, err
	}

	for _, h := range r.hosts {
		i := slices.IndexFunc(o.Successors[:], func(s Successor) bool { return s.Node == h.Name })
		if i < 0 {
			r.survivor = h
			continue
		}
		remote.UseLogin(ctx, h.Node, o.Successors[i].Login) // rather than one that is saved for the old host
		r.newHosts = append(r.newHosts, h)
	}

	r.result = Result{Survivor: r.survivor.Name, Replaced: []string{r.newHosts[0].Name, r.newHosts[1].Name}, Losses: []string{}}
	return r, nil
}

// checkSuccessors returns an error unless the successors are for two different nodes of a three-node cluster, and keep
// the hosts that the inventory lists for them.
func checkSuccessors(inv *inventory.Inventory, successors [2]Successor) error {
	if successors[0].Node == successors[1].Node {
		return clierr.Usagef("node %s is named twice", successors[0].Node)
	}
	if len(inv.Nodes) != stream.Replicas {
		return bus.E(bus.Conflict, "two nodes can be replaced together only in a cluster of three, but %s lists %d", inv.Path, len(inv.Nodes)).
			WithHint("to restore the cluster from a backup: unibusctl help recover")
	}

	for _, s := range successors {
		old, err := inv.Node(s.Node)
		if err != nil {
			return err
		}
		if !inventory.IsLogin(s.Login) {
			return clierr.Usagef("the ssh login %s is not in the form [USER@]HOST", wording.Quote(s.Login))
		}
		if _, host := inventory.SplitLogin(s.Login); host != old.SSHHost() {
			return bus.E(bus.Conflict, "when two nodes are replaced, they must keep their addresses, but node %s is at %s, not %s", s.Node, old.SSHHost(), host).
				WithHint("give the new host the old address. If only its name for ssh differs, change ssh= in %s first", inv.Path)
		}
	}
	return nil
}

// plan examines the nodes, and returns the plan for what is left to do.
func (r *replacement) plan(ctx context.Context) (operation.Plan, error) {
	f, err := r.gatherFacts(ctx)
	if err != nil {
		return operation.Plan{}, err
	}
	if err := r.gate.CheckServerConf(ctx, r.survivor); err != nil { // the survivor restarts
		return operation.Plan{}, err
	}
	r.result.Warnings = f.warnings()
	r.result.MemoryStreams = append([]string{}, f.memoryStreams...)

	change := fmt.Sprintf("replace nodes %s and %s with the data of %s", r.newHosts[0].Name, r.newHosts[1].Name, r.survivor.Name)
	return operation.Plan{
		Show: func() {
			for _, step := range f.steps() {
				r.Infof("- %s", step)
			}
			for _, warning := range f.warnings() {
				r.WarnAlways("%s", warning)
			}
		},
		Refusal:  f.checkConsent(r.options),
		Question: change + "? Confirm that the old machines stay off, or that their disks are erased",
		Terms:    append(f.steps(), f.warnings()...),
		Changes:  []string{change},
		Act:      func(ctx context.Context, lock remote.Lock) error { return r.run(ctx, lock, f) },
	}, nil
}

// stageOptions returns the options that install unibus on the given nodes only.
func (r *replacement) stageOptions(selected []newNode) deploy.Options {
	o := r.options.Files
	o.Log = nil           // the replacement has its own entry, and the audit log has no quorum yet
	o.AddsOwnRoute = true // even if the cluster's storage format level doesn't call for it yet
	o.Only = nil
	for _, n := range selected {
		o.Only = append(o.Only, n.Name)
	}
	return o
}
