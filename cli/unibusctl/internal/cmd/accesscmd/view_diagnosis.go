package accesscmd

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/term"
)

// printDiagnosedUser prints a user with their diagnosis. The output into a pipe must stay as earlier releases print it, so
// there the problems go to stderr.
func printDiagnosedUser(a *cmdutil.App, u bus.UserDetail, d bus.UserDiagnosis) error {
	isEmpty := len(d.Grants)+len(d.Tokens)+len(d.Workloads)+len(d.Connections)+len(d.Missing)+len(d.Refusals)+len(d.Disconnects) == 0
	switch {
	case a.JSON && isEmpty: // as with --direct
		return printUser(a, u, nil)
	case a.JSON:
		return a.Print(withEffectivePermissions(map[string]any{"user": u, "diagnosis": d}, u.Grants), nil)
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
		isOfLink := slices.ContainsFunc(d.Tokens, func(t bus.LoginTokenInfo) bool { return t.Leaf && t.ID == e.Token })
		isProblem := e.Kind == bus.Refusal || e.Reason == "slow_consumer" || (isOfLink && !e.Routine)
		if isProblem && cmdutil.ClusterNow(a).Sub(e.Last) < cmdutil.RecentProblemAge {
			a.Infof("%s", term.OneLine(fmt.Sprintf("%s: %s. %s %s", cmdutil.EventLabel(e), cmdutil.DescribeEvent(a, e), e.Advice, e.Next)))
		}
	}
	return nil
}

func diagnosisFields(a *cmdutil.App, d bus.UserDiagnosis) (f cmdutil.FieldList) {
	user := d.User.Handle
	for _, g := range d.Grants {
		if g.Ended {
			f.Add("Account", string(g.Account)+": the grant has ended")
		}
	}
	tokens := slices.Clone(d.Tokens)
	slices.Reverse(tokens) // the newest first, and those that work before the others
	slices.SortStableFunc(tokens, func(x, y bus.LoginTokenInfo) int { return min(len(x.Ended), 1) - min(len(y.Ended), 1) })
	addFirst(a, &f, "Token", tokens, len(tokens), bus.Command("unibusctl token list --user %s", user), func(t bus.LoginTokenInfo) {
		f.Add("Token", describeTokenState(a, t))
	})
	addFirst(a, &f, "Workload", d.Workloads, len(d.Workloads), bus.Command("unibusctl workload list --user %s", user), func(w bus.WorkloadInfo) {
		f.Add("Workload", fmt.Sprintf("%s for %s, from issuer %s, %s", w.Name, w.Account, w.Issuer, workloadStatus(w)))
	})
	addFirst(a, &f, "Connection", d.Connections, d.ConnectionCount, bus.Command("unibusctl conn list --user %s", user),
		func(c bus.ConnectionInfo) { f.Add("Connection", describeOpenConnection(a, c)) })
	if len(d.Missing) > 0 {
		f.Add("Connection", "unknown on "+strings.Join(d.Missing, ", ")+", which did not answer")
	}
	isProgram := d.User.Machine || len(d.Grants)+len(d.Tokens) > 0
	if isProgram && d.ConnectionCount+len(d.Missing) == 0 {
		f.Add("Connection", "none")
	}
	if isProgram && len(d.Refusals) == 0 {
		f.Add("Refused", "never since "+term.FormatTime(&d.KnownSince))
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
			func(e bus.ConnectionEvent) { cmdutil.AddEvent(a, &f, e, told) })
	}
	if isProgram {
		f.Add("Violations", bus.Command("see unibusctl logs --user %s", user))
	}
	return f
}

// addFirst calls add for the first items, or with --verbose for all, and names the command that shows the rest of total.
func addFirst[T any](a *cmdutil.App, f *cmdutil.FieldList, label string, items []T, total int, command string, add func(T)) {
	if !a.Verbose {
		items = items[:min(len(items), cmdutil.MaxShownPerList)]
	}
	for _, item := range items {
		add(item)
	}
	if total > len(items) {
		f.Add(label, fmt.Sprintf("%d more: %s", total-len(items), command))
	}
}

func describeTokenState(a *cmdutil.App, t bus.LoginTokenInfo) string {
	words := []string{strings.TrimSpace(t.ID+" "+t.Name) + " for " + cmp.Or(string(t.Account), "rooms")}
	if t.Leaf {
		words = append(words, "for a leaf node")
	}
	switch end := cmp.Or(t.EndsAt, t.ExpiresAt); {
	case t.Ended != "":
		words = append(words, "ended ("+string(t.Ended)+")")
	case end != nil:
		words = append(words, "ends "+cmdutil.ExpiresIn(a, end))
	}
	if t.LastUsed != nil {
		words = append(words, "last used "+cmdutil.AgeOf(a, *t.LastUsed)+" ago")
	}
	return strings.Join(words, ", ")
}

func describeOpenConnection(a *cmdutil.App, c bus.ConnectionInfo) string {
	words := []string{fmt.Sprintf("to %s on %s for %s", cmp.Or(string(c.Account), "rooms"), c.Server, cmdutil.AgeOf(a, c.Since)), "from " + c.Address}
	if c.Leaf {
		words = append(words, "the link of a leaf node")
	}
	if c.Suspended {
		words = append(words, "waits for a resume")
	}
	if c.PendingBytes > 0 {
		words = append(words, term.FormatSize(c.PendingBytes)+" unread")
	}
	if client := cmdutil.DescribeClient(c); client != "" {
		words = append(words, client)
	}
	return strings.Join(words, ", ")
}
