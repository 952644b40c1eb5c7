package cmdutil

import (
	"fmt"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/term"
)

// DescribeClient returns the name, language and version that a client reports, on one line.
func DescribeClient(c bus.ConnectionInfo) string {
	if c.Line {
		return term.OneLine(strings.TrimSpace(c.Name + " (line)"))
	}
	client := strings.TrimSpace(fmt.Sprintf("%s %s %s", c.Name, c.Lang, c.Version))
	if c.Instance != "" { // preferred, because the issuer has signed it, while the client chooses the other names
		client = c.Instance + ": " + client
	}
	return term.OneLine(client)
}

const (
	// MaxShownPerList bounds each of a user's tokens, connections, refusals and disconnects at a terminal.
	MaxShownPerList = 5
	// MaxShownProblems bounds the entries of conn problems at a terminal.
	MaxShownProblems = 20
	// RecentProblemAge is how old a refusal or a slow consumer may be, and still be reported when the
	// output goes to a pipe.
	RecentProblemAge = time.Hour
)

func EventLabel(e bus.ConnectionEvent) string {
	if e.Kind == bus.Refusal {
		return "Refused"
	}
	return "Disconnected"
}

// AddEvent adds a refusal or a disconnect, and its advice unless told shows that this advice was already given.
func AddEvent(a *App, f *FieldList, e bus.ConnectionEvent, told map[bus.Explanation]bool) {
	f.Add(EventLabel(e), DescribeEvent(a, e))
	if advice := (bus.Explanation{Advice: e.Advice, Next: e.Next}); !told[advice] {
		told[advice] = true
		f.Add("  What to do", e.Advice)
		f.Add("  Next", e.Next)
	}
}

func DescribeEvent(a *App, e bus.ConnectionEvent) string {
	when := AgeOf(a, e.Last) + " ago"
	if e.Count > 1 {
		when = fmt.Sprintf("%d times, last %s", e.Count, when)
	}
	words := []string{when}
	if e.Account != "" {
		words = append(words, "account "+string(e.Account))
	}
	if e.Token != "" {
		words = append(words, "token "+e.Token)
	}
	words = append(words, fmt.Sprintf("from %s to %s", e.Address, e.Node))
	if e.Client != "" {
		words = append(words, "client "+term.Quote(e.Client))
	}
	if e.Unverified {
		words = append(words, "not proven to be this user")
	}
	if e.Recovered {
		words = append(words, "has connected since")
	}
	return e.Summary + "; " + strings.Join(words, ", ")
}
