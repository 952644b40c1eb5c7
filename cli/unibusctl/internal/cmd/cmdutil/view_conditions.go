package cmdutil

import (
	"cmp"

	"unibus.internal/cli/unibusctl/internal/ops/nodes"
)

// WarnOfProblems prints, on stderr, problems that do not affect the command's result.
func WarnOfProblems(a *App, problems []nodes.Problem) {
	rewrite := NewHintRewriter(a)
	for _, p := range problems {
		next := cmp.Or(p.Next, "unibusctl help conditions")
		a.Infof("WARNING: %s (%s). Next: %s", p.String(), p.Code, rewrite("", next))
	}
}
