package cmdutil

import (
	"fmt"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/wording"
)

// DescribeClient returns the name, language and version that a client reports, on one line.
func DescribeClient(c bus.ConnectionInfo) string {
	// This isn't a NATS connection, but a direct one for publishing to durable rooms, which has no language or version.
	if c.Line {
		return wording.OneLine(strings.TrimSpace(c.Name + " (line)"))
	}
	client := strings.TrimSpace(fmt.Sprintf("%s %s %s", c.Name, c.Lang, c.Version))

	// Put the workload's instance first: its token's issuer has signed it, whereas the client chooses the other names.
	if c.Instance != "" {
		client = c.Instance + ": " + client
	}
	return wording.OneLine(client)
}

const (
	// MaxShownPerList limits how many of a user's tokens, connections, rejected logins and disconnects a terminal
	// shows.
	MaxShownPerList = 5
	// MaxShownProblems limits how many entries `conn problems` shows at a terminal.
	MaxShownProblems = 20
	// RecentProblemAge is the maximum age of a rejected login or slow consumer that is reported when the output goes to
	// a pipe.
	RecentProblemAge = time.Hour
)

func EventLabel(e bus.ConnectionEvent) string {
	switch e.Kind {
	case bus.Refusal:
		return "Refused"
	case bus.Stall:
		return "No replies"
	case bus.Violation:
		return "Denied"
	default:
		return "Disconnected"
	}
}

// AddEvent adds a rejected login or a disconnect to f. It also adds the event's advice, unless shownAdvice says that
// the same advice was already given.
func AddEvent(a *App, f *FieldList, e bus.ConnectionEvent, shownAdvice map[bus.Explanation]bool) {
	f.Add(EventLabel(e), DescribeEvent(a, e))
	if advice := (bus.Explanation{Advice: e.Advice, Next: e.Next}); !shownAdvice[advice] {
		shownAdvice[advice] = true
		f.Add("  What to do", a.CompleteCommands(e.Advice))
		f.Add("  Next", a.CompleteCommands(e.Next))
	}
}

// DescribeEvent describes a rejected login or a disconnect on one line: its summary, followed by when and where it
// happened.
func DescribeEvent(a *App, e bus.ConnectionEvent) string {
	when := AgeOf(a, e.Last) + " ago"
	if e.Count > 1 {
		when = fmt.Sprintf("%d times, last %s", e.Count, when)
	}

	details := []string{when}
	if e.Account != "" {
		details = append(details, "account "+string(e.Account))
	}
	if e.Token != "" {
		details = append(details, "token "+e.Token)
	}
	details = append(details, fmt.Sprintf("from %s to %s", e.Address, e.Node))
	if e.Client != "" {
		details = append(details, "client "+wording.Quote(e.Client))
	}
	if e.Unverified {
		details = append(details, "not proven to be this user")
	}
	if e.Recovered {
		details = append(details, "has connected since")
	}

	summary := e.Summary
	if e.Subject != "" {
		summary += ": " + wording.Quote(e.Subject)
	}
	return summary + "; " + strings.Join(details, ", ")
}

// DescribeViolationGap says where permission violations are unknown, starting with that word. It returns "" if all nodes
// report them. coverage may be nil.
func DescribeViolationGap(coverage *bus.ViolationCoverage) string {
	switch {
	case coverage == nil:
		return "unknown, because the node that responded hasn't been upgraded yet"
	case len(coverage.Missing) > 0:
		return "unknown on " + strings.Join(coverage.Missing, ", ") + " (down, not yet upgraded, or unable to read the server's log)"
	}
	return ""
}
