package accesscmd

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/internal/wording"
)

// printDiagnosedUser prints a user together with their diagnosis: tokens, connections, and recent rejected logins and
// disconnects. The format depends on the output:
//   - With --json, one document.
//   - On a terminal, a summary of both. With --verbose, the user's full table, and then the diagnosis.
//   - For a pipe, only the user's table, which scripts rely on. Recent problems go to stderr.
func printDiagnosedUser(a *cmdutil.App, u bus.UserDetail, diagnosis bus.UserDiagnosis) error {
	// If all its lists are empty, the JSON output leaves the diagnosis out, as it does with --direct.
	hasNoDiagnosis := len(diagnosis.Grants)+len(diagnosis.Tokens)+len(diagnosis.Workloads)+
		len(diagnosis.Connections)+len(diagnosis.Missing)+len(diagnosis.Refusals)+len(diagnosis.Disconnects)+len(diagnosis.Violations) == 0
	switch {
	case a.JSON && hasNoDiagnosis:
		return printUser(a, u, nil /* quota */)
	case a.JSON:
		return a.Print(withEffectivePermissions(map[string]any{"user": u, "diagnosis": diagnosis}, u.Grants), nil /* table */)
	case a.IsBrief(): // a terminal, without --verbose
		return a.PrintFields(append(userFields(a, u, nil /* quota */), diagnosisFields(a, diagnosis)...))
	}

	if err := printUser(a, u, nil /* quota */); err != nil {
		return err
	}
	if a.IsPretty() { // a terminal, with --verbose
		return a.PrintFields(diagnosisFields(a, diagnosis))
	}

	noteRecentProblems(a, diagnosis)
	return nil
}

// noteRecentProblems reports on stderr a user's recent missing replies, rejected logins, permission violations,
// disconnects of a slow consumer, and unexpected disconnects of a leaf node.
func noteRecentProblems(a *cmdutil.App, diagnosis bus.UserDiagnosis) {
	for _, event := range slices.Concat(diagnosis.Stalls, diagnosis.Refusals, diagnosis.Violations, diagnosis.Disconnects) {
		isLeafLink := slices.ContainsFunc(diagnosis.Tokens, func(t bus.LoginTokenInfo) bool { return t.Leaf && t.ID == event.Token })
		losesMessages := event.Reason == "slow_consumer" || event.Reason == bus.NoRepliesReason
		isProblem := event.Kind == bus.Refusal || event.Kind == bus.Violation || losesMessages || (isLeafLink && !event.Routine)
		if isProblem && cmdutil.ClusterNow(a).Sub(event.Last) < cmdutil.RecentProblemAge {
			a.Infof("%s", wording.OneLine(fmt.Sprintf("%s: %s. %s %s", cmdutil.EventLabel(event), cmdutil.DescribeEvent(a, event), event.Advice, event.Next)))
		}
	}
}

// diagnosisFields returns the labeled lines that "user show" prints to help find out why a user can't connect. Long
// lists are cut off by addTruncatedList, which then adds a line such as "Token: 5 more: COMMAND", with the label and
// the command that it is given.
func diagnosisFields(a *cmdutil.App, d bus.UserDiagnosis) (fields cmdutil.FieldList) {
	if len(d.Accounts) > 0 {
		fields.Add("Shown for", "account "+cmdutil.JoinEach(d.Accounts, func(account bus.AppAccount) string { return string(account) })+" only")
	}

	// Grants that have ended.
	for _, g := range d.Grants {
		if g.Ended {
			fields.Add("Account", string(g.Account)+": the grant has ended")
		}
	}

	tokens := validTokensFirst(d.Tokens)
	addTruncatedList(a, &fields, "Token", tokens, len(tokens), listCommand("token list", d), func(t bus.LoginTokenInfo) {
		fields.Add("Token", describeTokenState(a, t))
	})

	addTruncatedList(a, &fields, "Workload", d.Workloads, len(d.Workloads), listCommand("workload list", d), func(w bus.WorkloadInfo) {
		fields.Add("Workload", fmt.Sprintf("%s for %s, from issuer %s, %s", w.Name, w.Account, w.Issuer, workloadStatus(w)))
	})

	addConnectionFields(a, &fields, d)
	return fields
}

// validTokensFirst returns the valid tokens and then the ended ones, each with the newest first.
func validTokensFirst(oldestFirst []bus.LoginTokenInfo) []bus.LoginTokenInfo {
	var valid, ended []bus.LoginTokenInfo
	for _, t := range slices.Backward(oldestFirst) {
		if t.Ended == "" {
			valid = append(valid, t)
		} else {
			ended = append(ended, t)
		}
	}
	return append(valid, ended...)
}

// addConnectionFields adds the lines about a user's open connections, and about their recent connection problems.
func addConnectionFields(a *cmdutil.App, fields *cmdutil.FieldList, d bus.UserDiagnosis) {
	addTruncatedList(a, fields, "Connection", d.Connections, d.ConnectionCount, listCommand("conn list", d),
		func(c bus.ConnectionInfo) { fields.Add("Connection", describeOpenConnection(a, c)) })
	if len(d.Missing) > 0 { // Missing lists the nodes that didn't report their connections
		fields.Add("Connection", "unknown on "+strings.Join(d.Missing, ", ")+", which did not answer")
	}

	// Only for an application is it worth saying that there are no connections or rejected logins.
	isApplication := d.User.Machine || len(d.Grants) > 0 || len(d.Tokens) > 0
	if isApplication && d.ConnectionCount == 0 && len(d.Missing) == 0 {
		fields.Add("Connection", "none")
	}
	if isApplication && len(d.Refusals) == 0 {
		fields.Add("Refused", "never since "+wording.FormatTime(&d.KnownSince))
	}

	// Choose the disconnects to show: all unexpected ones. For an application, also show the latest (the first in the
	// list) even if it was routine, because it says why the application is not connected.
	var disconnects []bus.ConnectionEvent
	for i, e := range d.Disconnects {
		if !e.Routine || (i == 0 && isApplication) {
			disconnects = append(disconnects, e)
		}
	}

	// Stalls, rejected logins, violations, and then disconnects. Each event gets its own label, so "Earlier" labels only the line that
	// counts the older ones left out. explained keeps the same advice from being printed twice.
	explained := map[bus.Explanation]bool{}
	for _, events := range [][]bus.ConnectionEvent{d.Stalls, d.Refusals, d.Violations, disconnects} {
		addTruncatedList(a, fields, "Earlier", events, len(events), listCommand("conn problems", d)+" --since 7d",
			func(e bus.ConnectionEvent) { cmdutil.AddEvent(a, fields, e, explained) })
	}

	switch gap := cmdutil.DescribeViolationGap(d.ViolationCoverage); {
	case !isApplication:
	case gap != "":
		fields.Add("Denied", gap)
	case len(d.Violations) == 0:
		fields.Add("Denied", "never since "+wording.FormatTime(&d.ViolationCoverage.Since))
	}
}

// listCommand returns the command that lists more of the diagnosed user's items. If the diagnosis is limited to some
// accounts, the reader may need to name one.
func listCommand(list bus.ShellLiteral, d bus.UserDiagnosis) string {
	command := bus.Command("unibusctl %s --user %s", list, d.User.Handle)
	if len(d.Accounts) > 0 {
		command += bus.Command(" --account %s", d.Accounts[0])
	}
	return command
}

// addTruncatedList calls add for the first few items, or for all with --verbose. If that is fewer than total, it adds a
// line under label with the command that shows the rest.
func addTruncatedList[T any](a *cmdutil.App, fields *cmdutil.FieldList, label string, items []T, total int, command string, add func(T)) {
	if !a.Verbose {
		items = items[:min(len(items), cmdutil.MaxShownPerList)]
	}
	for _, item := range items {
		add(item)
	}
	if total > len(items) {
		fields.Add(label, fmt.Sprintf("%d more: %s", total-len(items), a.CompleteCommands(command)))
	}
}

// describeTokenState describes a login token on one line: what it is for, its expiry, and when it was last used.
func describeTokenState(a *cmdutil.App, t bus.LoginTokenInfo) string {
	parts := []string{strings.TrimSpace(t.ID+" "+t.Name) + " for " + cmp.Or(string(t.Account), "rooms")}
	if t.Leaf {
		parts = append(parts, "for a leaf node")
	}
	switch expiry := cmp.Or(t.EndsAt, t.ExpiresAt); { // EndsAt is set if the user or their grant expires before the token
	case t.Ended != "":
		parts = append(parts, "ended ("+string(t.Ended)+")")
	case expiry != nil:
		parts = append(parts, "ends "+cmdutil.ExpiresIn(a, expiry))
	}
	if t.LastUsed != nil {
		parts = append(parts, "last used "+cmdutil.AgeOf(a, *t.LastUsed)+" ago")
	}
	return strings.Join(parts, ", ")
}

// describeOpenConnection describes a connection on one line: its account, server, age, origin and state.
func describeOpenConnection(a *cmdutil.App, c bus.ConnectionInfo) string {
	parts := []string{fmt.Sprintf("to %s on %s for %s", cmp.Or(string(c.Account), "rooms"), c.Server, cmdutil.AgeOf(a, c.Since)), "from " + c.Address}
	if c.Token != "" {
		parts = append(parts, "token "+c.Token)
	}
	if c.Leaf {
		parts = append(parts, "the link of a leaf node")
	}
	if c.Suspended {
		parts = append(parts, "waits for a resume")
	}
	if c.PendingBytes > 0 {
		parts = append(parts, wording.FormatSize(c.PendingBytes)+" unread")
	}
	if client := cmdutil.DescribeClient(c); client != "" {
		parts = append(parts, client)
	}
	return strings.Join(parts, ", ")
}
