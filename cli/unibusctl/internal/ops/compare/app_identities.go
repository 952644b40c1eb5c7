package compare

import (
	"context"
	"fmt"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/appstream"
)

// This file names the streams that a restore or move of an earlier release has left with two identities.

const identityRepair = `"A restored stream has two identities" in unibusctl help backups`

// DescribeSplitIdentity says in one line what is at stake, and how to repair it.
func DescribeSplitIdentity(s appstream.SplitIdentity) string {
	const fault = "the replicas of %s differ in their time of creation, "
	if len(s.Endangered) == 0 {
		return fmt.Sprintf(fault+"so a stream that sources it could get its messages again; fix: restart the nodes in turn, as in %s", s.Stream, identityRepair)
	}
	var starts []string
	for _, e := range s.Endangered {
		starts = append(starts, fmt.Sprintf("opt_start_seq %d for the source %s of %s", e.StartSeq, e.Source, e.Stream))
	}
	return fmt.Sprintf(fault+"so a restart can repeat all its messages; fix: first stop its publishers, and set %s, as in %s",
		s.Stream, nodes.NameFirst(starts, len(starts)), identityRepair)
}

func (c appComparer) addSplitIdentities(ctx context.Context, account bus.AppAccount, compared []AppComparison) {
	found, _ := appstream.SplitIdentities(ctx, c.survey, account) // the comparison names a server that does not answer
	for _, s := range found {
		if i := slices.IndexFunc(compared, func(a AppComparison) bool { return a.Stream == s.Stream }); i >= 0 {
			compared[i].SplitIdentity = &s
		}
	}
}

// evaluateIdentities returns a warning about a stream with two identities. One for which a restart is harmful comes first.
func evaluateIdentities(apps []AppComparison) (verdict term.CheckResult) {
	for _, c := range apps {
		if s := c.SplitIdentity; s != nil && (verdict.Line == "" || len(s.Endangered) > 0) {
			verdict = term.CheckResult{Code: int(term.Warning), Line: "WARNING: " + DescribeSplitIdentity(*s)}
		}
	}
	return verdict
}
