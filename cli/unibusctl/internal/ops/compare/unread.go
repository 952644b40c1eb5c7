package compare

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"unibus.internal/bus/replica"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/term"
)

// This file finds the streams that a comparison of replicas should have read and has not.

// Unread is a stream of which a replica was not compared as closely as the kind of the stream allows.
type Unread struct {
	Stream string `json:"stream"` // * stands for streams that were not listed
	Why    string `json:"why"`
}

// UnreadStreams returns what Replicas, which has returned err, has left unread.
func UnreadStreams(all []replica.Comparison, err error) []Unread {
	unread := []Unread{}
	for _, c := range all {
		switch {
		case len(c.Missing) > 0:
			unread = append(unread, Unread{c.Stream, describeMissing(c.Missing)})
		case len(c.Nodes) == 0 && err != nil:
			unread = append(unread, Unread{c.Stream, err.Error()})
		}
	}
	if err != nil { // the comparison ends before it gets to application accounts
		unread = append(unread, Unread{"*", err.Error()})
	}
	return unread
}

// UnreadAppStreams returns what AppReplicas has left unread.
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

// describeMissing accuses no node, because a slow replica cannot be told from a lost one here. A refill checks that with the servers.
func describeMissing(nodes []string) string {
	return strings.Join(nodes, " and ") + " did not report in time, and may be down"
}

// WithUnread turns any verdict but a critical one into UNKNOWN if a stream is unread. timeout is the value of --timeout if that has
// ended the comparison, or "".
func WithUnread(verdict term.CheckResult, unread []Unread, timeout string) term.CheckResult {
	if len(unread) == 0 || verdict.Code == int(term.Critical) {
		return verdict
	}
	var names []string
	for _, u := range unread {
		names = append(names, u.Stream)
	}
	// The reason of a stream says more than that of a list.
	first := unread[max(slices.IndexFunc(unread, func(u Unread) bool { return !strings.HasSuffix(u.Stream, "*") }), 0)]
	why := cmp.Or(first.Why, "a replica is missing")
	next := "unibusctl status, and then repeat the check"
	if timeout != "" {
		why = "--timeout " + timeout + " has passed"
		next = "repeat the check without --timeout"
	}
	return term.CheckResult{Code: int(term.Unknown), Line: fmt.Sprintf("UNKNOWN: not read: %s; %s; next: %s", nodes.NameFirst(names, len(names)), why, next)}
}
