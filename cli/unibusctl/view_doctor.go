package main

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"unibus.internal/cli/unibusctl/doctor"
	"unibus.internal/cli/unibusctl/term"
)

// showDoctor prints a summary, and the checks that have not passed. names maps the address of a
// node that does not answer to its name.
func showDoctor(a *app, r doctor.Report, took time.Duration, names map[string]string) error {
	failed := slices.DeleteFunc(slices.Clone(r.Checks), func(c doctor.Check) bool { return c.Status == term.OK })
	if len(failed) == 0 {
		err := a.Paragraph("OK: all %d checks passed on %d nodes in %s.", len(r.Checks), r.Nodes, took.Round(100*time.Millisecond))
		printDoctorAdvice(a, r)
		return err
	}
	for i, c := range failed {
		failed[i].Node = cmp.Or(names[c.Node], c.Node)
	}
	// The cluster's checks come last: they mostly follow from those of a node.
	slices.SortStableFunc(failed, func(x, y doctor.Check) int {
		return cmp.Or(cmp.Compare(rankOfNode(x.Node), rankOfNode(y.Node)), cmp.Compare(x.Node, y.Node))
	})
	err := a.Paragraph("%s: %d of %d checks did not pass.", strings.ToUpper(r.Worst().String()), len(failed), len(r.Checks))
	for node := ""; len(failed) > 0; {
		first := failed[0]
		if first.Node != node {
			node = first.Node
			err = errors.Join(err, a.Text("\n"))
		}
		alike := func(c doctor.Check) bool {
			return c.Node == first.Node && c.Status == first.Status && checkKind(c) == checkKind(first)
		}
		before := len(failed)
		failed = slices.DeleteFunc(failed, alike)
		name := first.Name
		if more := before - len(failed) - 1; more > 0 {
			name += fmt.Sprintf(" and %d more", more)
		}
		word := map[term.Severity]string{term.Warning: "WARN", term.Critical: "FAIL", term.Unknown: "UNKNOWN"}[first.Status]
		err = errors.Join(err, a.Paragraph("%s %s %s: %s", word, node, name, first.Found))
		if first.Next != "" && !slices.ContainsFunc(failed, func(c doctor.Check) bool { return c.Node == node && c.Next == first.Next }) {
			err = errors.Join(err, a.Paragraph("Next: %s", first.Next))
		}
	}
	printDoctorAdvice(a, r)
	return cmp.Or(err, error(&term.Verdict{Code: int(r.Worst())}))
}

func rankOfNode(name string) int {
	if name == "cluster" {
		return 1
	}
	return 0
}

// checkKind returns "bucket" for "bucket KV_UNIBUS_users".
func checkKind(c doctor.Check) string {
	kind, _, _ := strings.Cut(c.Name, " ")
	return kind
}

func printDoctorAdvice(a *app, r doctor.Report) {
	for _, what := range r.Recommended {
		a.Say("Recommended: %s", what)
	}
	for _, what := range r.Unasked {
		a.Say("Skipped: %s", what)
	}
}
