package opscmd

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"

	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/rollout"
	"unibus.internal/cli/unibusctl/internal/term"
)

// clusterApplyResult is the JSON of `cluster apply`.
type clusterApplyResult struct {
	rollout.Plan
	Revision int  `json:"revision"`
	Done     bool `json:"done"` // false: only a plan
}

func newApplyResult(run *rollout.Application, done bool) clusterApplyResult {
	return clusterApplyResult{Plan: run.Plan, Revision: run.Record().Revision(), Done: done}
}

func printApplyResult(a *cmdutil.App, o applyOptions, result clusterApplyResult, line string) error {
	switch {
	case o.NoResult:
		a.Infof("%s", line)
		return nil
	case a.JSON:
		return a.Print(result, nil)
	}
	return a.PrintWrapped("%s", line)
}

func describeMatch(run *rollout.Application) string {
	if run.Record() == nil {
		return "The nodes match the files."
	}
	return fmt.Sprintf("The nodes match the files: %s.", run.Record().Last())
}

func describeApplied(o applyOptions, run *rollout.Application) string {
	if !run.Plan.HasWork() {
		return describeMatch(run)
	}
	all := len(run.Plan.Steps)
	return fmt.Sprintf("Revision %d is on %d of %d nodes. Commit %s with your files.",
		run.Record().Revision(), all-len(run.Plan.Behind()), all, filepath.Base(applied.SeenPath(o.Inventory)))
}

func printApplyPlan(ctx context.Context, a *cmdutil.App, o applyOptions, run *rollout.Application) {
	section := func(heading string, items []string) {
		if len(items) == 0 {
			return
		}
		for i, line := range append([]string{heading}, items...) {
			if i > 0 {
				line = "- " + line
			}
			if a.JSON || o.NoResult {
				a.Infof("%s", line)
			} else {
				_ = a.PrintWrapped("%s", line) // the result fails too
			}
		}
	}
	section("Drift:", run.Plan.Drift)
	if !run.Plan.HasWork() {
		return
	}
	section("Changes:", applied.Texts(run.Plan.Changes))
	versions := describeVersions(ctx, a, o, strings.Join(run.Versions(), " and "))
	if run.Plan.Server != nil {
		versions = append(versions, run.Plan.Server.String())
	}
	section("Versions:", versions)
	var steps []string
	for _, s := range run.Plan.Steps {
		steps = append(steps, s.Node+": "+describeStep(s))
	}
	section("Nodes:", steps)
	section("Warnings:", run.Plan.Warnings)
	if run.Refusal == nil {
		run.WarnOfAccess(ctx)
	}
}

func describeVersions(ctx context.Context, a *cmdutil.App, o applyOptions, installed string) []string {
	switch {
	case installed == "":
		return nil
	case !o.KeepsPrograms:
		return []string{fmt.Sprintf("the nodes have %s, and get %s", installed, o.Version(ctx, a.Version))}
	case a.Version != "" && installed != a.Version:
		return []string{fmt.Sprintf("the nodes keep %s; only --programs installs %s", installed, a.Version)}
	}
	return nil
}

func describeStep(s rollout.Step) string {
	var actions []string
	if len(s.Files) > 0 {
		actions = append(actions, "install "+term.Pluralize(len(s.Files), "file"))
	}
	if s.Reload {
		actions = append(actions, "reload")
	}
	if s.Joins {
		actions = append(actions, "start, and copy the data of the others")
	}
	if len(s.Restart) > 0 {
		actions = append(actions, "restart "+strings.Join(s.Restart, ", "))
	}
	if s.Behind {
		actions = append(actions, "stays behind")
	}
	switch {
	case len(actions) == 0:
		return "nothing to do"
	case s.Why != "":
		return fmt.Sprintf("%s (%s)", strings.Join(actions, ", "), s.Why)
	}
	return strings.Join(actions, ", ")
}
