package compare

import (
	"fmt"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/internal/natsd/replica"
	"unibus.internal/internal/natsd/stream"
)

// WithAppReplicas combines verdict, which covers unibus's own streams, with the results for application streams, and
// returns the overall exit code and status line. streams is the number of streams that verdict covers.
//
// A stream whose kind doesn't allow a full comparison doesn't change the exit code, but the status line lists it
// instead of saying that all data is the same. For streams that should have been read but weren't, see WithUnread.
func WithAppReplicas(verdict diag.CheckResult, streams int, apps []AppComparison) diag.CheckResult {
	worstApp := evaluateIdentities(apps) // warns if a stream's replicas have different creation times
	for _, c := range apps {
		if v := c.evaluate(); v.Code > worstApp.Code {
			worstApp = v
		}
	}

	// A critical result comes first. Otherwise, a problem in unibus's own streams comes before one in an application
	// stream.
	switch {
	case worstApp.Code == int(diag.Critical) && verdict.Code != int(diag.Critical):
		return worstApp
	case verdict.Code != int(diag.OK):
		return verdict
	case worstApp.Code != int(diag.OK):
		return worstApp
	}

	// Nothing is known to be wrong. Count only the streams that were fully compared.
	unverifiedText := DescribeUnverified(apps)
	streams += len(apps) - len(Unverified(apps))
	if unverifiedText == "" {
		return diag.CheckResult{Code: int(diag.OK), Line: fmt.Sprintf(allSameLine, streams)}
	}
	return diag.CheckResult{
		Code: int(diag.OK),
		Line: fmt.Sprintf("OK: the nodes have the same data in %d streams; %s", streams, unverifiedText),
	}
}

// Unverified returns the streams that weren't fully compared with a clear result, and so may contain undetected
// corruption.
func Unverified(apps []AppComparison) []AppComparison {
	return slices.DeleteFunc(append([]AppComparison{}, apps...), func(c AppComparison) bool { return c.Why == "" })
}

// DescribeUnverified lists the streams that weren't fully compared, for a status line. It groups them by how much was
// checked, and names only the first few of each group. It returns "" if there are none.
func DescribeUnverified(apps []AppComparison) string {
	var unread, countsOnly, inconclusive, parts []string
	for _, c := range Unverified(apps) {
		switch {
		case c.IsUnread():
			unread = append(unread, c.Stream)
		case c.Compared == ByCounts && len(c.Differences) == 0:
			countsOnly = append(countsOnly, c.Stream)
		default:
			inconclusive = append(inconclusive, c.Stream)
		}
	}

	if len(unread) > 0 {
		parts = append(parts, "not read: "+nodes.NameFirst(unread, len(unread)))
	}
	if len(countsOnly) > 0 {
		parts = append(parts, "only counts were compared in "+nodes.NameFirst(countsOnly, len(countsOnly)))
	}
	if len(inconclusive) > 0 {
		parts = append(parts, "not judged: "+nodes.NameFirst(inconclusive, len(inconclusive)))
	}
	return strings.Join(parts, "; ")
}

// Damage returns the differences that show corruption, which are those that neither lag nor a late expiry timer can
// explain.
func (c AppComparison) Damage() []replica.Difference {
	return slices.DeleteFunc(slices.Clone(c.Differences), func(d replica.Difference) bool { return d.Lags })
}

// lags reports whether a message-by-message comparison found a difference that may be just lag. Such differences in
// counts are ignored, because they also occur in healthy streams.
func (c AppComparison) lags() bool {
	return c.Compared == ByMessages && slices.ContainsFunc(c.Differences, func(d replica.Difference) bool { return d.Lags })
}

// evaluate returns the exit code and status line for one stream, including what the operator should do next. It returns
// the zero value if nothing is known to be wrong.
func (c AppComparison) evaluate() diag.CheckResult {
	critical := func(line string) diag.CheckResult {
		return diag.CheckResult{Code: int(diag.Critical), Line: "CRITICAL: " + line}
	}

	if c.Lost != "" { // Lost describes the messages that the only replica has lost
		return critical(fmt.Sprintf("%s has one replica, and %s; next: unibusctl status", c.Stream, c.Lost))
	}

	damage := c.Damage()
	if c.Leaderless {
		account, _, _ := strings.Cut(c.Stream, "/")
		next := bus.Command("unibusctl account show %s", account)
		return diag.CheckResult{Code: int(diag.Warning), Line: fmt.Sprintf("WARNING: %s has no leader; next: %s", c.Stream, next)}
	}
	if len(damage) == 0 && c.lags() {
		return evaluateLag(c.Differences)
	}
	if len(damage) == 0 {
		return diag.CheckResult{}
	}

	// The replicas differ. A resync is suggested only if all differences point to the same node, either as the one that
	// is missing messages (Node) or as the only one that has them (Holder).
	first := damage[0]
	pointsToOneNode := !slices.ContainsFunc(damage,
		func(d replica.Difference) bool { return d.Node != first.Node || d.Holder != first.Holder })
	switch {
	case c.Replicas < stream.Replicas:
		return critical(fmt.Sprintf("the two replicas of %s differ; make a backup now, and restore the stream from the best one: %s",
			c.Stream, first.Found))
	case pointsToOneNode && first.Node != "":
		fix := bus.Command("unibusctl cluster refill %s --stream %s", first.Node, c.Stream)
		return critical(fmt.Sprintf("the replica of %s on %s is damaged; fix: %s", c.Stream, first.Node, fix))
	case pointsToOneNode && first.Holder != "":
		discardCommand := bus.Command("unibusctl cluster refill %s --stream %s --discard-last-copies", first.Holder, c.Stream)
		return critical(fmt.Sprintf("only %s has some messages of %s; a backup may leave them out; to save them: %s; to give them up: %s",
			first.Holder, c.Stream, "unibusctl help account-streams", discardCommand))
	}

	return diag.NewCheckResult(diag.Critical, fmt.Sprintf("CRITICAL: do not replace any replica of %s, because it may have the last copy; make a backup now: %s", c.Stream, first.Found))
}
