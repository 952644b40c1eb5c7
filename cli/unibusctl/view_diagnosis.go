package main

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/term"
)

const (
	// maxShownPerList bounds each of a user's tokens, connections, refusals and disconnects at a terminal.
	maxShownPerList = 5
	// maxShownProblems bounds the entries of conn problems at a terminal.
	maxShownProblems = 20
	// recentProblemAge is how old a refusal or a slow consumer may be, and still be reported when the
	// output goes to a pipe.
	recentProblemAge = time.Hour
)

// printDiagnosedUser prints a user with their diagnosis. The output into a pipe must stay as earlier releases print it, so
// there the problems go to stderr.
func printDiagnosedUser(a *app, u bus.UserDetail, d bus.UserDiagnosis) error {
	isEmpty := len(d.Grants)+len(d.Tokens)+len(d.Workloads)+len(d.Connections)+len(d.Missing)+len(d.Refusals)+len(d.Disconnects) == 0
	switch {
	case a.JSON && isEmpty: // as with --direct
		return printUser(a, u, nil)
	case a.JSON:
		return a.Print(map[string]any{"user": u, "diagnosis": d}, nil)
	case a.IsBrief():
		return a.PrintFields(append(userFields(a, u, nil), diagnosisFields(a, d)...))
	}
	if err := printUser(a, u, nil); err != nil {
		return err
	}
	if a.IsPretty() {
		return a.PrintFields(diagnosisFields(a, d))
	}
	for _, e := range slices.Concat(d.Refusals, d.Disconnects) {
		isProblem := e.Kind == bus.Refusal || e.Reason == "slow_consumer"
		if isProblem && clusterNow(a).Sub(e.Last) < recentProblemAge {
			a.Infof("%s", term.OneLine(fmt.Sprintf("%s: %s. %s %s", eventLabel(e), describeEvent(a, e), e.Advice, e.Next)))
		}
	}
	return nil
}

func diagnosisFields(a *app, d bus.UserDiagnosis) (f fieldList) {
	user := d.User.Handle
	for _, g := range d.Grants {
		if g.Ended {
			f.add("Account", string(g.Account)+": the grant has ended")
		}
	}
	tokens := slices.Clone(d.Tokens)
	slices.Reverse(tokens) // the newest first, and those that work before the others
	slices.SortStableFunc(tokens, func(x, y bus.LoginTokenInfo) int { return min(len(x.Ended), 1) - min(len(y.Ended), 1) })
	addFirst(a, &f, "Token", tokens, len(tokens), bus.Command("unibusctl token list --user %s", user), func(t bus.LoginTokenInfo) {
		f.add("Token", describeTokenState(a, t))
	})
	addFirst(a, &f, "Workload", d.Workloads, len(d.Workloads), bus.Command("unibusctl workload list --user %s", user), func(w bus.WorkloadInfo) {
		f.add("Workload", fmt.Sprintf("%s for %s, from issuer %s, %s", w.Name, w.Account, w.Issuer, workloadStatus(w)))
	})
	addFirst(a, &f, "Connection", d.Connections, d.ConnectionCount, bus.Command("unibusctl conn list --user %s", user),
		func(c bus.ConnectionInfo) { f.add("Connection", describeOpenConnection(a, c)) })
	if len(d.Missing) > 0 {
		f.add("Connection", "unknown on "+strings.Join(d.Missing, ", ")+", which did not answer")
	}
	isProgram := d.User.Machine || len(d.Grants)+len(d.Tokens) > 0
	if isProgram && d.ConnectionCount+len(d.Missing) == 0 {
		f.add("Connection", "none")
	}
	if isProgram && len(d.Refusals) == 0 {
		f.add("Refused", "never since "+term.FormatTime(&d.KnownSince))
	}
	// Of the routine disconnects only the last is of interest, and only for a program: it says why the
	// program is not connected.
	var disconnects []bus.ConnectionEvent
	for i, e := range d.Disconnects {
		if !e.Routine || (i == 0 && isProgram) {
			disconnects = append(disconnects, e)
		}
	}
	told := map[bus.Explanation]bool{}
	for _, events := range [][]bus.ConnectionEvent{d.Refusals, disconnects} {
		addFirst(a, &f, "Earlier", events, len(events), bus.Command("unibusctl conn problems --user %s --since 7d", user),
			func(e bus.ConnectionEvent) { addEvent(a, &f, e, told) })
	}
	if isProgram {
		f.add("Violations", bus.Command("see unibusctl logs --user %s", user))
	}
	return f
}

// addFirst calls add for the first items, or with --verbose for all, and names the command that shows the rest of total.
func addFirst[T any](a *app, f *fieldList, label string, items []T, total int, command string, add func(T)) {
	if !a.Verbose {
		items = items[:min(len(items), maxShownPerList)]
	}
	for _, item := range items {
		add(item)
	}
	if total > len(items) {
		f.add(label, fmt.Sprintf("%d more: %s", total-len(items), command))
	}
}

func describeTokenState(a *app, t bus.LoginTokenInfo) string {
	words := []string{strings.TrimSpace(t.ID+" "+t.Name) + " for " + cmp.Or(string(t.Account), "rooms")}
	switch end := cmp.Or(t.EndsAt, t.ExpiresAt); {
	case t.Ended != "":
		words = append(words, "ended ("+string(t.Ended)+")")
	case end != nil:
		words = append(words, "ends "+expiresIn(a, end))
	}
	if t.LastUsed != nil {
		words = append(words, "last used "+ageOf(a, *t.LastUsed)+" ago")
	}
	return strings.Join(words, ", ")
}

func describeOpenConnection(a *app, c bus.ConnectionInfo) string {
	words := []string{fmt.Sprintf("to %s on %s for %s", cmp.Or(string(c.Account), "rooms"), c.Server, ageOf(a, c.Since)), "from " + c.Address}
	if c.Suspended {
		words = append(words, "waits for a resume")
	}
	if c.PendingBytes > 0 {
		words = append(words, term.FormatSize(c.PendingBytes)+" unread")
	}
	if client := describeClient(c); client != "" {
		words = append(words, client)
	}
	return strings.Join(words, ", ")
}

func eventLabel(e bus.ConnectionEvent) string {
	if e.Kind == bus.Refusal {
		return "Refused"
	}
	return "Disconnected"
}

// addEvent adds a refusal or a disconnect, and its advice unless told shows that this advice was already given.
func addEvent(a *app, f *fieldList, e bus.ConnectionEvent, told map[bus.Explanation]bool) {
	f.add(eventLabel(e), describeEvent(a, e))
	if advice := (bus.Explanation{Advice: e.Advice, Next: e.Next}); !told[advice] {
		told[advice] = true
		f.add("  What to do", e.Advice)
		f.add("  Next", e.Next)
	}
}

func describeEvent(a *app, e bus.ConnectionEvent) string {
	when := ageOf(a, e.Last) + " ago"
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

// showConnectionProblems prints one paragraph for each event.
func showConnectionProblems(a *app, list bus.ConnectionEventList, since time.Time) error {
	events := list.Events
	if a.IsBrief() {
		events = events[:min(len(events), maxShownProblems)]
	}
	for i, e := range events {
		var f fieldList
		f.add("User", cmp.Or(string(e.Handle), e.NKey, "(none)"))
		addEvent(a, &f, e, map[bus.Explanation]bool{})
		if i > 0 {
			a.PrintText("\n")
		}
		if err := a.PrintFields(f); err != nil {
			return err
		}
	}
	switch {
	case list.Total == 0:
		a.Infof("no refused logins or lost connections since %s", term.FormatTime(&since))
	case list.Total > len(events):
		a.Infof("%d older ones are not shown: select with --user or --account", list.Total-len(events))
	}
	return nil
}
