package deploy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/ops/operation"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/tick"
	"unibus.internal/internal/wording"
)

// Start starts the unibus systemd units on the selected nodes, enables them at boot, and prints their state. Without
// --yes it is a dry run. It doesn't start two empty nodes that could outvote the third. Once a new cluster has formed,
// it updates the nodes' routes, for which it needs the keys in sources.
func Start(ctx context.Context, c dialog.Console, o Options, sources Sources) error {
	d, err := newDeployment(c, o)
	if err != nil {
		return err
	}

	plan := func(ctx context.Context) (operation.Plan, error) {
		var starting []string
		for _, h := range d.selected {
			starting = append(starting, h.Name)
		}
		return operation.Plan{Act: d.startUnits}, remote.CheckEmptyStart(ctx, c, d.allHosts, starting...)
	}

	// The action name is empty, because a cluster that hasn't started has no audit log.
	if err := d.runOperation(ctx, "", c.Invoked().Yes, plan); err != nil {
		return err
	}

	if !c.Invoked().Yes {
		for _, h := range d.selected {
			c.Infof("%s: would start unibus.target, and enable it for every boot", h.Name)
		}
		c.Infof("Nothing was changed. Next: run the same command with --yes")
		return nil
	}

	if NeedsConversion(StoredLevel(ctx, d.allHosts)) {
		c.WarnAlways("nodes with this release accept no clients until their data is converted, which can't be undone. If you have no copy of " +
			"the data yet, see unibusctl help older-releases. Next: unibusctl --direct cluster convert")
		return d.reportUnits(ctx)
	}

	isReady := len(d.selected) == len(d.allNodes) && d.waitUntilServing(ctx) // a subset of the nodes may have no quorum
	if err := d.protectOnceFormed(ctx, sources); err != nil {
		c.WarnAlways("the nodes' routes could not be updated: %v. Until they are, two nodes that lose their disks can outvote the third. "+
			"Once the cluster is ready, run: unibusctl cluster apply", err)
	}
	if err := d.reportUnits(ctx); err != nil {
		return err
	}
	if isReady {
		c.Infof("All %d nodes are ready.", len(d.selected))
	} else {
		c.Infof("The nodes become ready once they have connected to each other. Next: unibusctl cluster wait")
	}
	return nil
}

func (d *deployment) startUnits(ctx context.Context, lock remote.Lock) error {
	for _, h := range d.selected {
		if _, err := lock.On(h.Host).Change(ctx, "start"); err != nil {
			return err
		}
	}
	return nil
}

const (
	startTimeout      = time.Minute
	startPollInterval = time.Second
)

// waitUntilServing waits up to startTimeout for the services on the selected nodes to become ready, and reports whether
// they did. Waiting avoids showing the harmless faults that the services report until the servers have connected and
// created the streams.
func (d *deployment) waitUntilServing(ctx context.Context) bool {
	ctx, cancel := d.WithTimeout(ctx, startTimeout)
	defer cancel()

	// Each service reports a status text. Anything but these two means that it isn't ready.
	isWaiting := func(status string) bool { return status != "answering" && !strings.HasPrefix(status, "serving") }
	for _, h := range d.selected {
		for {
			output, err := h.Run(ctx, "statuses")
			if err == nil && !slices.ContainsFunc(output.All("status"), isWaiting) {
				break
			}
			if err != nil || tick.Pause(ctx, startPollInterval) != nil {
				return false
			}
		}
	}
	return true
}

// Status shows each unit of each node. It returns an error unless all units run.
func Status(ctx context.Context, c dialog.Console, o Options) error {
	d, err := newDeployment(c, o)
	if err != nil {
		return err
	}
	return d.reportUnits(ctx)
}

// unitReport is one systemd unit in the JSON output of `deploy start` and `deploy status`. An unreachable node is reported as
// a single unit named "-", with the state "unreachable" and the error as its status.
type unitReport struct {
	Node string `json:"node"`
	remote.Unit
}

// reportUnits prints the state of each selected node's systemd units. An unreachable node gets a row too. It returns an
// error if any unit isn't running, or any node is unreachable.
func (d *deployment) reportUnits(ctx context.Context) error {
	units := []unitReport{}
	var stopped, unreachable []string
	var firstFailure error
	for _, h := range d.selected {
		response, err := h.Run(ctx, "report")
		if err != nil {
			units = append(units, unitReport{h.Name, remote.Unit{Name: "-", State: "unreachable", Status: wording.OneLine(err.Error())}})
			unreachable = append(unreachable, h.Name)
			firstFailure = cmp.Or(firstFailure, err)
			continue
		}

		if id := response.Get("unfinished"); id != "" {
			d.Infof("WARNING: %s: deployment %s was interrupted, so its files may be only partly installed. Run the interrupted command "+
				"again, or roll back", h.Name, id)
		}
		for _, u := range response.Units() {
			if u.State != "active" {
				stopped = append(stopped, h.Name)
			}
			units = append(units, unitReport{h.Name, u})
		}
	}

	err := d.Print(map[string]any{"units": units}, func(t table.Writer) {
		t.AppendHeader(table.Row{"node", "unit", "state", "restarts", "replaced since", "status"})
		for _, u := range units {
			t.AppendRow(table.Row{u.Node, u.Name, u.State, u.Restarts, u.StaleReason, u.Status})
		}
	})
	return cmp.Or(err, unitsError(slices.Compact(stopped), unreachable, firstFailure))
}

// unitsError returns an error that names the nodes with stopped units and the unreachable nodes, or nil if there are
// none. firstFailure is the error from the first unreachable node.
func unitsError(stopped, unreachable []string, firstFailure error) error {
	var problems, hints []string
	if len(stopped) > 0 {
		problems = append(problems, fmt.Sprintf("some units of %s are not running", strings.Join(stopped, ", ")))
		hints = append(hints, "on the node: journalctl -u 'unibus-*'")
	}
	if len(unreachable) > 0 {
		problems = append(problems, fmt.Sprintf("the state of %s is unknown: %v", strings.Join(unreachable, ", "), firstFailure))
	}
	if busErr, ok := errors.AsType[*bus.Error](firstFailure); ok && busErr.Hint != "" {
		hints = append(hints, busErr.Hint)
	}

	if len(problems) == 0 {
		return nil
	}
	return bus.E(bus.Unavailable, "%s", strings.Join(problems, "; ")).WithHint("%s", bus.ShellLiteral(strings.Join(hints, "; ")))
}
