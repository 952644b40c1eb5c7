package watchcmd

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/ops/doctor"
)

// showDoctorSummary prints a summary of doctor's report for a terminal, and the checks that have not passed. names maps the
// address of a node that does not answer to its name. If a check didn't pass, the returned error carries the exit code.
func showDoctorSummary(a *cmdutil.App, report doctor.Report, took time.Duration, names map[string]string) error {
	failed := slices.DeleteFunc(slices.Clone(report.Checks), func(c doctor.Check) bool { return c.Status == diag.OK })
	if len(failed) == 0 {
		err := a.PrintWrapped("OK: all %d checks passed on %d nodes in %s.", len(report.Checks), report.Nodes, took.Round(100*time.Millisecond))
		printDoctorAdvice(a, report)
		return err
	}

	err := a.PrintWrapped("%s: %d of %d checks did not pass.", strings.ToUpper(report.Worst().String()), len(failed), len(report.Checks))
	err = errors.Join(err, a.PrintText("\n"))
	for i, c := range failed {
		failed[i].Node = cmp.Or(names[c.Node], c.Node)
	}

	// A node that is down gets one line instead of one for each of its checks.
	down := downNodes(failed)
	hasSlowServer := slices.ContainsFunc(failed, func(c doctor.Check) bool { return c.Name == "nats.tls" && c.TimedOut })
	if len(down) == report.Nodes && hasSlowServer { // if all nodes seem down, this host's slow link may be the cause
		down = nil
	}
	for _, node := range down {
		err = errors.Join(err, a.PrintWrapped("FAIL %s is down: neither its NATS server nor its API answers", node))
	}
	failed = slices.DeleteFunc(failed, func(c doctor.Check) bool { return slices.Contains(down, c.Node) })

	// The cluster's checks come last, because their failures mostly follow from those of a node.
	slices.SortStableFunc(failed, func(x, y doctor.Check) int {
		return cmp.Or(cmp.Compare(rankOfNode(x.Node), rankOfNode(y.Node)), cmp.Compare(x.Node, y.Node))
	})

	err = errors.Join(err, showFailedChecks(a, failed, len(down) == 0 /* withRemedies */))
	if len(down) > 0 { // the remedies of the other checks assume that all nodes are running
		err = errors.Join(err, a.PrintWrapped("Next: %s", startNodesHint(a, strings.Join(down, ", "), len(down))))
	}
	printDoctorAdvice(a, report)
	return cmp.Or(err, error(&diag.CheckResult{Code: int(report.Worst())}))
}

// downNodes returns the nodes on which, according to the failed checks, neither the NATS server nor the API responds.
func downNodes(failed []doctor.Check) (down []string) {
	silent := map[string]int{}
	for _, c := range failed {
		if c.IsSilent {
			silent[c.Node]++
			if silent[c.Node] == 2 { // one check each for the NATS server and the API
				down = append(down, c.Node)
			}
		}
	}
	return down
}

// showFailedChecks prints the failed checks, with one line per node, status and kind of check. If withRemedies is set,
// it also prints their suggested fixes.
func showFailedChecks(a *cmdutil.App, failed []doctor.Check, withRemedies bool) (err error) {
	for len(failed) > 0 {
		// Take the first check, and remove all similar ones along with it.
		first := failed[0]
		countBefore := len(failed)
		failed = slices.DeleteFunc(failed, func(c doctor.Check) bool {
			return c.Node == first.Node && c.Status == first.Status && checkKind(c) == checkKind(first)
		})
		name := first.Name
		if more := countBefore - len(failed) - 1; more > 0 {
			name += fmt.Sprintf(" and %d more", more)
		}

		statusWord := map[diag.Severity]string{diag.Warning: "WARN", diag.Critical: "FAIL", diag.Unknown: "UNKNOWN"}[first.Status]
		err = errors.Join(err, a.PrintWrapped("%s %s %s: %s", statusWord, first.Node, name, first.Detail))

		nextHasSameHint := len(failed) > 0 && failed[0].Hint == first.Hint
		if withRemedies && first.Hint != "" && !nextHasSameHint {
			err = errors.Join(err, a.PrintWrapped("Next: %s", first.Hint))
		}
	}
	return err
}

// rankOfNode is a sort key that puts the checks of the whole cluster after those of single nodes.
func rankOfNode(name string) int {
	if name == "cluster" {
		return 1
	}
	return 0
}

// checkKind returns the first word of a check's name, such as "bucket" for "bucket KV_UNIBUS_users".
func checkKind(c doctor.Check) string {
	kind, _, _ := strings.Cut(c.Name, " ")
	return kind
}

// printDoctorAdvice prints doctor's recommendations and the checks that it skipped. Checks that only need another flag
// are summarized in one line.
func printDoctorAdvice(a *cmdutil.App, r doctor.Report) {
	for _, what := range r.Recommended {
		a.Infof("Recommended: %s", what)
	}

	var missingFlags []string
	for _, what := range r.Skipped {
		if flag := r.MissingFlags[what]; flag == "" {
			a.Infof("Skipped: %s", what)
		} else if !slices.Contains(missingFlags, flag) {
			missingFlags = append(missingFlags, flag)
		}
	}
	if len(missingFlags) > 0 {
		a.Infof("More checks run with %s.", strings.Join(missingFlags, " and "))
	}
}
