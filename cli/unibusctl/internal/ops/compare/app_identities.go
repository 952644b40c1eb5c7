package compare

import (
	"context"
	"fmt"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/internal/natsd/appstream"
)

// This file reports streams with a split identity: their replicas have different creation times, because an earlier
// release restored or moved them. nats-server identifies a stream by that time, so a stream that sources from such a
// stream can receive all its messages again.

const splitIdentityHelp = `"A restored stream has two identities" in unibusctl help backup-errors`

// DescribeSplitIdentity returns a one-line warning, with the fix, about a stream whose replicas have different creation
// times. nats-server identifies a stream by that time, so a stream that sources it could receive its messages twice.
// s.Endangered lists the streams that do so now.
func DescribeSplitIdentity(s appstream.SplitIdentity) string {
	const problem = "the replicas of %s differ in their time of creation, "
	if len(s.Endangered) == 0 {
		return fmt.Sprintf(problem+"so a stream that sources it could get its messages again; fix: restart the nodes in turn, as in %s",
			s.Stream, splitIdentityHelp)
	}

	var startSeqSettings []string
	for _, e := range s.Endangered {
		startSeqSettings = append(startSeqSettings, fmt.Sprintf("opt_start_seq %d for the source %s of %s", e.StartSeq, e.Source, e.Stream))
	}
	return fmt.Sprintf(problem+"so a restart can repeat all its messages; fix: first stop its publishers, and set %s, as in %s",
		s.Stream, nodes.NameFirst(startSeqSettings, len(startSeqSettings)), splitIdentityHelp) // lists all the settings
}

// markCreationTimeMismatches finds the account's streams whose replicas have different creation times, and sets
// SplitIdentity in their entries of compared. nats-server identifies a stream by that time, so another stream that
// sources it may copy its messages twice.
func (c appComparer) markCreationTimeMismatches(ctx context.Context, account bus.AppAccount, compared []AppComparison) {
	splits, _ := appstream.SplitIdentities(ctx, c.survey, account) // the error is dropped, because the comparison itself reports an unresponsive server
	for _, s := range splits {
		if i := slices.IndexFunc(compared, func(a AppComparison) bool { return a.Stream == s.Stream }); i >= 0 {
			compared[i].SplitIdentity = &s
		}
	}
}

// evaluateIdentities returns a warning about one stream whose replicas have different creation times, or the zero value
// if there is no such stream. It prefers one that other streams source from (Endangered), because a restart could make
// them copy its messages again.
func evaluateIdentities(apps []AppComparison) (verdict diag.CheckResult) {
	for _, c := range apps {
		if s := c.SplitIdentity; s != nil && (verdict.Line == "" || len(s.Endangered) > 0) {
			verdict = diag.CheckResult{Code: int(diag.Warning), Line: "WARNING: " + DescribeSplitIdentity(*s)}
		}
	}
	return verdict
}
