package compare

import (
	"fmt"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/replica"
	"unibus.internal/bus/stream"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/term"
)

// WithAppReplicas adds the result of AppReplicas to verdict, which EvaluateReplicas has given for the other streams;
// streams is their number. A stream whose kind allows no full comparison does not change the exit code, but the line then names it
// instead of saying that all data are the same. For streams that should have been read, see WithUnread.
func WithAppReplicas(verdict term.CheckResult, streams int, apps []AppComparison) term.CheckResult {
	worst := evaluateIdentities(apps)
	for _, c := range apps {
		if v := c.evaluate(); v.Code > worst.Code {
			worst = v
		}
	}
	switch {
	case worst.Code == int(term.Critical) && verdict.Code != int(term.Critical):
		return worst
	case verdict.Code != int(term.OK):
		return verdict
	case worst.Code != int(term.OK):
		return worst
	}
	leftOut := DescribeUnjudged(apps)
	streams += len(apps) - len(Unjudged(apps))
	if leftOut == "" {
		return term.CheckResult{Code: int(term.OK), Line: fmt.Sprintf(allSameLine, streams)}
	}
	return term.CheckResult{Code: int(term.OK), Line: fmt.Sprintf("OK: the nodes have the same data in %d streams; %s", streams, leftOut)}
}

// Unjudged returns the streams that may be damaged although no damage was found in them.
func Unjudged(apps []AppComparison) []AppComparison {
	return slices.DeleteFunc(append([]AppComparison{}, apps...), func(c AppComparison) bool { return c.Why == "" })
}

// DescribeUnjudged names the first streams of Unjudged, or returns "" if there are none.
func DescribeUnjudged(apps []AppComparison) string {
	var unread, counted, others, parts []string
	for _, c := range Unjudged(apps) {
		switch {
		case c.IsUnread():
			unread = append(unread, c.Stream)
		case c.Compared == ByCounts && len(c.Differences) == 0:
			counted = append(counted, c.Stream)
		default:
			others = append(others, c.Stream)
		}
	}
	if len(unread) > 0 {
		parts = append(parts, "not read: "+nodes.NameFirst(unread, len(unread)))
	}
	if len(counted) > 0 {
		parts = append(parts, "only counts were compared in "+nodes.NameFirst(counted, len(counted)))
	}
	if len(others) > 0 {
		parts = append(parts, "not judged: "+nodes.NameFirst(others, len(others)))
	}
	return strings.Join(parts, "; ")
}

// Damage returns the differences that neither lag nor a late timer can explain.
func (c AppComparison) Damage() []replica.Difference {
	return slices.DeleteFunc(slices.Clone(c.Differences), func(d replica.Difference) bool { return d.Lags })
}

// lags reports whether the messages differ in a way that proves no damage. Counts can do so in a healthy stream, and do not count.
func (c AppComparison) lags() bool {
	return c.Compared == ByMessages && slices.ContainsFunc(c.Differences, func(d replica.Difference) bool { return d.Lags })
}

// evaluate returns the verdict about one stream. It has no line if nothing is known to be wrong.
func (c AppComparison) evaluate() term.CheckResult {
	critical := func(line string) term.CheckResult {
		return term.CheckResult{Code: int(term.Critical), Line: "CRITICAL: " + line}
	}
	if c.Lost != "" {
		return critical(fmt.Sprintf("%s has one replica, and %s; next: unibusctl status", c.Stream, c.Lost))
	}
	damage := c.Damage()
	if c.Leaderless {
		account, _, _ := strings.Cut(c.Stream, "/")
		next := bus.Command("unibusctl account show %s", account)
		return term.CheckResult{Code: int(term.Warning), Line: fmt.Sprintf("WARNING: %s has no leader; next: %s", c.Stream, next)}
	}
	if len(damage) == 0 && c.lags() {
		return evaluateLag(c.Differences)
	}
	if len(damage) == 0 {
		return term.CheckResult{}
	}
	first := damage[0]
	isOneFault := !slices.ContainsFunc(damage, func(d replica.Difference) bool { return d.Node != first.Node || d.Holder != first.Holder })
	switch {
	case c.Replicas < stream.Replicas:
		return critical(fmt.Sprintf("the two replicas of %s differ; make a backup now, and restore the stream from the best one: %s",
			c.Stream, first.Found))
	case isOneFault && first.Node != "":
		fix := bus.Command("unibusctl cluster refill %s --stream %s", first.Node, c.Stream)
		return critical(fmt.Sprintf("the replica of %s on %s is damaged; fix: %s", c.Stream, first.Node, fix))
	case isOneFault && first.Holder != "":
		giveUp := bus.Command("unibusctl cluster refill %s --stream %s --discard-last-copies", first.Holder, c.Stream)
		return critical(fmt.Sprintf("only %s has some messages of %s; a backup may leave them out; to save them: %s; to give them up: %s",
			first.Holder, c.Stream, "unibusctl help account-streams", giveUp))
	}
	return term.NewCheckResult(term.Critical, term.Reworded(
		"CRITICAL: do not replace any replica of %s, because it may have the last copy; make a backup now: %s",
		"CRITICAL: replace no replica of %s, because it may have the last copy; make a backup now: %s", c.Stream, first.Found))
}
