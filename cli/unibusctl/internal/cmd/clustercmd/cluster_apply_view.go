package clustercmd

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"

	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/rollout"
	"unibus.internal/internal/wording"
)

// clusterApplyResult is the JSON of `cluster apply`.
type clusterApplyResult struct {
	rollout.Plan
	Revision int  `json:"revision"`
	Done     bool `json:"done" doc:"False if the command only showed the plan."`
}

func newApplyResult(application *rollout.ApplyRun, done bool) clusterApplyResult {
	return clusterApplyResult{Plan: application.Plan, Revision: application.Record().Revision(), Done: done}
}

// printApplyResult prints the outcome of `cluster apply`: as result in JSON with --json, and otherwise as the sentence
// in line. If the apply is part of another command that prints its own result (o.NoResult), line goes to stderr.
func printApplyResult(a *cmdutil.App, o ApplyOptions, result clusterApplyResult, line string) error {
	switch {
	case o.NoResult:
		a.Infof("%s", line)
		return nil
	case a.JSON:
		return a.Print(result, nil)
	}
	return a.PrintWrapped("%s", line)
}

func describeMatch(application *rollout.ApplyRun) string {
	if application.Record() == nil {
		return "The nodes match the files."
	}
	return fmt.Sprintf("The nodes match the files: %s.", application.Record().Last())
}

// describeApplied returns the summary line for a finished `cluster apply`.
func describeApplied(o ApplyOptions, application *rollout.ApplyRun) string {
	if !application.Plan.HasWork() {
		return describeMatch(application)
	}
	nodeCount := len(application.Plan.Steps)
	return fmt.Sprintf("Revision %d is on %d of %d nodes. Commit %s with your files.",
		application.Record().Revision(), nodeCount-len(application.Plan.Behind()), nodeCount, filepath.Base(applied.SeenPath(o.Inventory)))
}

// printApplyPlan prints the plan of `cluster apply`: drift (what was changed on the nodes by other means), changes,
// versions, each node's steps and warnings. It uses stderr if stdout is reserved for JSON or another command's result.
func printApplyPlan(ctx context.Context, a *cmdutil.App, o ApplyOptions, application *rollout.ApplyRun) {
	printSection := func(heading string, items []string) {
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
				_ = a.PrintWrapped("%s", line) // if stdout is broken, printing the result reports that
			}
		}
	}

	printSection("Drift:", application.Plan.Drift)
	if !application.Plan.HasWork() {
		return
	}

	printSection("Changes:", applied.Texts(application.Plan.Changes))
	versions := describeVersions(ctx, a, o, strings.Join(application.Versions(), " and "))
	if application.Plan.Server != nil { // the nats-server versions
		versions = append(versions, application.Plan.Server.String())
	}
	printSection("Versions:", versions)

	var steps []string
	for _, s := range application.Plan.Steps {
		steps = append(steps, s.Node+": "+describeStep(s))
	}
	printSection("Nodes:", steps)

	printSection("Warnings:", application.Plan.Warnings)
	if application.Refusal == nil { // the plan can be carried out
		application.WarnOfAccess(ctx)
	}
}

// describeVersions returns the plan's line about unibus releases, or nil if there is nothing to say. installed names
// the releases that the nodes have, and a.Version is this unibusctl's own.
func describeVersions(ctx context.Context, a *cmdutil.App, o ApplyOptions, installed string) []string {
	switch {
	case installed == "":
		return nil
	case !o.KeepsPrograms: // new binaries will be installed
		return []string{fmt.Sprintf("the nodes have %s, and get %s", installed, o.Version(ctx, a.Version))}
	case a.Version != "" && installed != a.Version:
		return []string{fmt.Sprintf("the nodes keep %s; only --programs installs %s", installed, a.Version)}
	}
	return nil
}

// describeStep says what the plan does on one node, such as "install 2 files, reload", and why.
func describeStep(step rollout.Step) string {
	var actions []string
	if len(step.Files) > 0 {
		actions = append(actions, "install "+wording.Pluralize(len(step.Files), "file"))
	}
	if step.Reload {
		actions = append(actions, "reload")
	}
	if step.Joins { // a new node
		actions = append(actions, "start, and copy the data of the others")
	}
	if len(step.Restart) > 0 {
		actions = append(actions, "restart "+strings.Join(step.Restart, ", "))
	}
	if step.Behind { // the node is down, so it doesn't get the change
		actions = append(actions, "stays behind")
	}

	switch {
	case len(actions) == 0:
		return "nothing to do"
	case step.Why != "":
		return fmt.Sprintf("%s (%s)", strings.Join(actions, ", "), step.Why)
	}
	return strings.Join(actions, ", ")
}
