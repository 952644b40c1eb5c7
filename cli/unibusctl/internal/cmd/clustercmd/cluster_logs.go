package clustercmd

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/ops/serverlog"
	"unibus.internal/cli/unibusctl/internal/ops/target"
	"unibus.internal/cli/unibusctl/internal/selftest"
	"unibus.internal/internal/natsd/logline"
	"unibus.internal/internal/wording"
)

// maxLogRowsPerUser keeps a user who is denied many different subjects from crowding out the other users.
const maxLogRowsPerUser = 10

type clusterLogsOptions struct {
	rolloutOptions
	user    string
	account bus.AppAccount
	since   time.Time
}

func clusterLogsCommand(a *cmdutil.App) *cli.Command {
	var o clusterLogsOptions
	return &cli.Command{
		Name: "logs", Usage: "show permission violations and slow consumers on the servers",
		Description: "Summarizes client problems in the NATS server logs: permission violations, slow consumers, failed TLS\n" +
			"handshakes, exceeded subscription limits, and messages dropped by overloaded streams.\n\n" +
			"It reads each node's journal over ssh, or the log files of a local cluster. If a node's log can't be\n" +
			"read, it shows the others and exits with code 3.\n\n" +
			"For rejected logins, use `unibusctl conn problems`. For a room's messages, use `unibusctl history ROOM`.\n\n" +
			"For the full logs, run on a node: journalctl -u 'unibus-*'\n\n" +
			"   unibusctl logs\n" +
			"   unibusctl logs --user billing --since 2d --inventory nodes.env",
		Flags: []cli.Flag{
			&cli.StringFlag{
				Name: "user", Usage: "show only entries for `USER`", Action: cmdutil.ParseInto(&o.user, cmdutil.ParseUserName),
			},
			&cli.StringFlag{
				Name: "account", Usage: "show only entries for the application account `ACCOUNT`",
				Action: cmdutil.ParseInto(&o.account, bus.ParseAppAccount),
			},
			&cli.StringFlag{
				Name: "since", Value: "1h", Usage: "show entries since `TIME`: a timestamp, or a duration such as 90m or 30d",
				Action: cmdutil.ParseInto(&o.since, a.ParsePastTime),
			},
			cmdutil.InventoryFlag(&o.Inventory),
			cmdutil.SSHConfigFlag(&o.Access),
			&cli.StringFlag{
				Name: "local", TakesFile: true,
				Usage:       "read the logs of the local cluster in `DIR` instead of the current cluster",
				Destination: &o.Access.Local,
			},
		},
		Action: func(c *cli.Context) error {
			if err := o.resolve(a, target.AnyCluster); err != nil {
				return err
			}
			return runClusterLogs(c.Context, a, o)
		},
	}
}

// runClusterLogs implements `cluster logs`. It reads the servers' logs and prints the client problems that match the
// filters. If a node's log can't be read, it prints the rest and then returns an error.
func runClusterLogs(ctx context.Context, a *cmdutil.App, o clusterLogsOptions) error {
	if !localfile.Exists(o.Inventory) {
		return &clierr.UsageError{
			Problem: "cannot find the nodes to read their logs, because there is no inventory " + wording.Quote(o.Inventory) + ": set --inventory FILE",
			Next:    "unibusctl conn problems, for refused logins, permission violations and slow consumers; unibusctl history ROOM, for messages",
		}
	}

	inventory, err := inventory.Read(o.Inventory)
	if err != nil {
		return err
	}
	if o.account != "" && !slices.Contains(inventory.AccountNames(), o.account) { // only a warning, because a removed account may still be in the logs
		a.WarnAlways("inventory file %s declares no account %s", o.Inventory, o.account)
	}
	hosts, err := remote.Hosts(inventory, o.Access)
	if err != nil {
		return err
	}

	report, readErr := serverlog.Read(ctx, hosts, o.since)
	usernames, err := fetchUsernames(ctx, a, report.Entries, o.user)
	if err != nil {
		return err
	}
	for i, e := range report.Entries {
		report.Entries[i].Handle = usernames[e.NKey]
	}
	report.Entries = slices.DeleteFunc(report.Entries, func(e logline.Entry) bool {
		matchesUser := o.user == "" || o.user == e.NKey || o.user == string(e.Handle)
		return !matchesUser || (o.account != "" && e.Account != o.account)
	})

	addMissingInboxPrefixes(ctx, a, report.Entries)

	if err := printServerLogs(a, report, usernames, o); err != nil {
		return err
	}
	if readErr != nil {
		a.Warn(readErr)
		return bus.E(bus.Unavailable, "the results are incomplete, because the log of node %s couldn't be read", strings.Join(report.Missing, ", "))
	}
	return nil
}

// addMissingInboxPrefixes sets InboxPrefix in the entries about a client that was denied an inbox, if its user has a
// private one. Logs are needed most when the cluster is down, so it ignores a failed lookup.
func addMissingInboxPrefixes(ctx context.Context, a *cmdutil.App, entries []logline.Entry) {
	isDeniedInbox := func(e logline.Entry) bool {
		return e.Kind == logline.Subscribe && e.Handle != "" && e.Account != "" && strings.HasPrefix(e.Subject, "_INBOX.")
	}
	accounts := map[bus.AppAccount]bool{}
	for _, e := range entries {
		if isDeniedInbox(e) {
			accounts[e.Account] = true
		}
	}
	if len(accounts) == 0 {
		return
	}

	grants, _ := cmdutil.QueryBackend(ctx, a, func(ctx context.Context, b cmdutil.Backend) (all []bus.GrantInfo, _ error) {
		for account := range accounts {
			grants, err := b.Grants(ctx, bus.GrantQuery{Account: account})
			if err != nil {
				return nil, err
			}
			all = append(all, grants...)
		}
		return all, nil
	})
	prefixes := map[[2]string]string{}
	for _, g := range grants {
		prefixes[[2]string{g.NKey, string(g.Account)}] = g.Inbox
	}

	for i, e := range entries {
		if prefix := prefixes[[2]string{e.NKey, string(e.Account)}]; isDeniedInbox(e) && !strings.HasPrefix(e.Subject, prefix+".") {
			entries[i].InboxPrefix = prefix
		}
	}
}

// fetchUsernames returns the username for each nkey in entries, so that logs can show names. userFilter is the value of
// --user: a username, an nkey or "".
//
// Logs are needed most when the cluster is down, so a failed lookup is normally just a warning, and gives an empty map.
// But filtering by username requires the lookup, and requires that the user exists.
func fetchUsernames(ctx context.Context, a *cmdutil.App, entries []logline.Entry, userFilter string) (map[string]bus.Handle, error) {
	var nkeys []string
	for _, e := range entries {
		nkeys = append(nkeys, e.NKey)
		nkeys = append(nkeys, cmdutil.NKeyPattern.FindAllString(describeLogEntry(e), -1)...)
	}
	_, parseErr := bus.ParseHandle(userFilter)
	isUsername := parseErr == nil

	users, lookupErr := cmdutil.QueryBackend(ctx, a, func(ctx context.Context, b cmdutil.Backend) ([]bus.UserInfo, error) {
		users, err := b.UsersByKey(ctx, cmdutil.UserKeysAmong(nkeys))
		if err != nil || !isUsername {
			return users, err
		}
		named, err := b.AllUsers(ctx, bus.UserQuery{Prefix: userFilter})
		return append(users, named...), err
	})
	usernames := map[string]bus.Handle{}
	for _, u := range users { // empty if the lookup failed, which is handled below
		usernames[u.NKey] = u.Handle
	}

	filterMatchesUser := slices.ContainsFunc(users, func(u bus.UserInfo) bool { return string(u.Handle) == userFilter })
	switch {
	case lookupErr != nil && isUsername:
		return nil, lookupErr
	case lookupErr != nil: // the lookup failed, but the filter works without it
		a.Infof("WARNING: cannot look up usernames, so users are shown by their keys: %v", lookupErr)
	case isUsername && !filterMatchesUser:
		return nil, bus.E(bus.NotFound, "there is no user %s", userFilter).WithHint("unibusctl user list")
	}
	return usernames, nil
}

// printServerLogs prints the log entries as a table, followed by hints on how to investigate them. Without --user, it
// limits the number of entries for each user.
func printServerLogs(a *cmdutil.App, report serverlog.Report, usernames map[string]bus.Handle, o clusterLogsOptions) error {
	for _, node := range report.Cut { // the nodes whose logs were truncated
		a.Infof("WARNING: node %s has too many matching log lines, so only the newest are counted", node)
	}
	if a.JSON {
		return a.Print(report, nil)
	}

	nameOf := func(nkey string) string { return cmp.Or(string(usernames[nkey]), nkey, "-") }
	shown, hiddenUsers := report.Entries, []string(nil)
	if o.user == "" {
		shown, hiddenUsers = limitEntriesPerUser(report.Entries, nameOf)
	}

	err := cmdutil.ShowList(a, shown, table.Row{"last (utc)", "count", "user", "account", "what"}, func(e logline.Entry) table.Row {
		// Subjects often contain users' keys, so show those as usernames too.
		what := cmdutil.NKeyPattern.ReplaceAllStringFunc(describeLogEntry(e), func(nkey string) string { return "<" + nameOf(nkey) + ">" })
		return table.Row{e.Last.Format("01-02 15:04:05"), e.Count, nameOf(e.NKey), describeLogAccount(e), what}
	})

	if len(shown) == 0 && len(report.Missing) == 0 {
		a.Infof("no permission violations or slow consumers since %s, as far back as the nodes keep their logs", wording.FormatTime(&o.since))
	}
	if len(hiddenUsers) > 0 {
		a.Infof("Some log entries are hidden for these users: %s. To see them, add --user USER.", wording.JoinFirst(hiddenUsers, 5, len(hiddenUsers)))
	}
	if slices.ContainsFunc(hiddenUsers, selftest.IsUser) {
		a.Infof("The doctor command creates test users named doctor-..., which cause permission violations on purpose.")
	}

	// Suggest how to investigate the newest permission violation.
	if i := slices.IndexFunc(shown, func(e logline.Entry) bool { return e.Subject != "" }); i >= 0 {
		user := nameOf(shown[i].NKey)
		a.Infof("Next: %s", bus.Command("unibusctl acl explain %s", user))
		if check := checkViolationCommand(shown[i], user); check != "" {
			a.Infof("Or, for just this subject: %s", check)
		}
	}
	return err
}

// checkViolationCommand returns the command that shows why user may not publish to e's subject in an account, or "" for other entries.
func checkViolationCommand(e logline.Entry, user string) string {
	if e.Account == "" || e.Kind != logline.Publish || strings.HasPrefix(e.Subject, "-") {
		return ""
	}
	return wording.OneLine(bus.Command("unibusctl acl can-i %s publish %s --account %s", user, e.Subject, e.Account))
}

// limitEntriesPerUser returns the log entries to show: the first (newest) maxLogRowsPerUser of each user, and none of
// the test users that `unibusctl doctor` creates. hiddenUsers names every user with hidden entries. That includes the
// test users, because someone could otherwise hide behind a username that looks like theirs.
func limitEntriesPerUser(entries []logline.Entry, nameOf func(nkey string) string) (shown []logline.Entry, hiddenUsers []string) {
	rowsByUser := map[string]int{}
	for _, e := range entries {
		name := nameOf(e.NKey)
		isDoctorUser := e.Account == "" && selftest.IsUser(name)
		if e.Kind == logline.StreamOverload { // it has no user, so no --user could show it
			shown = append(shown, e)
			continue
		}

		rowsByUser[name]++
		switch {
		case !isDoctorUser && rowsByUser[name] <= maxLogRowsPerUser:
			shown = append(shown, e)
		case e.NKey != "" && !slices.Contains(hiddenUsers, name):
			hiddenUsers = append(hiddenUsers, name)
		}
	}
	return shown, hiddenUsers
}

// describeLogAccount returns the account column for a log entry. unibus's own NATS accounts are shown by their purpose.
func describeLogAccount(e logline.Entry) string {
	switch e.NATSAccount {
	case "BUS":
		return "(rooms)"
	case "WAIT":
		return "(suspended)"
	}
	return cmp.Or(string(e.Account), e.NATSAccount, "-")
}

// describeLogEntry describes the problem that a log entry reports. Text that a client chose is reduced to one line.
func describeLogEntry(e logline.Entry) string {
	switch {
	case e.Kind == logline.SlowConsumer:
		return "dropped as a slow consumer, on " + e.Node
	case e.Kind == logline.SubscriptionLimit:
		return "has reached the limit of subscriptions of a connection"
	case e.Kind == logline.StreamOverload:
		return wording.OneLine("stream " + e.Stream + " has dropped messages, on " + e.Node)
	case e.Kind == logline.TLSFailure:
		return wording.OneLine("TLS failed from " + e.Address + ": does the client have the right CA?")
	case e.Kind == logline.Publish:
		return wording.OneLine("may not publish to " + e.Subject)
	case e.Kind == logline.Reply:
		return wording.OneLine("may not ask for replies on " + e.Subject)
	case e.InboxPrefix != "":
		return wording.OneLine(fmt.Sprintf("must set the inbox prefix %s: may not subscribe to %s", e.InboxPrefix, e.Subject))
	case e.Queue != "":
		return wording.OneLine(fmt.Sprintf("may not subscribe to %s in queue group %s", e.Subject, e.Queue))
	}
	return wording.OneLine("may not subscribe to " + e.Subject)
}
