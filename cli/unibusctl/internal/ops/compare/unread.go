package compare

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/internal/natsd/replica"
)

// This file finds the streams that a comparison of replicas should have read, but didn't.

// Unread is a stream with a replica that wasn't compared as closely as that kind of stream allows.
type Unread struct {
	Stream string `json:"stream"` // * stands for streams that were not listed
	Why    string `json:"why"`
}

// UnreadStreams returns the streams that weren't read on every node. comparisons and err are the results of Replicas.
func UnreadStreams(comparisons []replica.Comparison, err error) []Unread {
	unread := []Unread{}
	for _, c := range comparisons {
		switch {
		case len(c.Missing) > 0:
			unread = append(unread, Unread{c.Stream, describeMissing(c.Missing)})
		case len(c.Nodes) == 0 && err != nil:
			unread = append(unread, Unread{c.Stream, err.Error()})
		}
	}

	// After an error, the application accounts aren't compared at all. The name "*" stands for their streams.
	if err != nil {
		unread = append(unread, Unread{"*", err.Error()})
	}
	return unread
}

// UnreadAppStreams returns the application streams whose replicas weren't compared as closely as they should have been.
func UnreadAppStreams(apps []AppComparison) (unread []Unread) {
	for _, c := range apps {
		if c.IsUnread() {
			unread = append(unread, Unread{c.Stream, c.Why})
		}
	}
	return unread
}

// IsUnread reports whether a replica was not compared as closely as the kind of its stream allows.
func (c AppComparison) IsUnread() bool {
	hasNothingToCompare := c.Replicas == 1 || c.Leaderless || c.wasReplaced
	return !hasNothingToCompare && (c.Compared == NotCompared || c.ReadFailed || len(c.Nodes) < c.Replicas)
}

// describeMissing explains why the nodes' replicas weren't compared. It doesn't call them lost, because a slow replica
// can't be told from a lost one here. "cluster refill" checks that with the servers.
func describeMissing(nodes []string) string {
	return strings.Join(nodes, " and ") + " did not report in time, and may be down"
}

// WithUnread returns an UNKNOWN result that lists the streams whose replicas couldn't all be read for a comparison. It
// returns verdict unchanged if there are no such streams, or if verdict is already critical. timeout is the value of
// --timeout if that cut the comparison short, and "" otherwise.
func WithUnread(verdict diag.CheckResult, unread []Unread, timeout string) diag.CheckResult {
	if len(unread) == 0 || verdict.Code == int(diag.Critical) {
		return verdict
	}

	var names []string
	for _, u := range unread {
		names = append(names, u.Stream)
	}
	// Prefer the reason for a specific stream, which is more informative than that for a "*" entry (a failed listing).
	first := unread[max(slices.IndexFunc(unread, func(u Unread) bool { return !strings.HasSuffix(u.Stream, "*") }), 0)]
	why := cmp.Or(first.Why, "a replica is missing")
	next := "unibusctl status, and then repeat the check"
	if timeout != "" {
		why = "--timeout " + timeout + " has passed"
		next = "repeat the check without --timeout"
	}
	return diag.CheckResult{
		Code: int(diag.Unknown),
		Line: fmt.Sprintf("UNKNOWN: not read: %s; %s; next: %s", nodes.NameFirst(names, len(names)), why, next),
	}
}
