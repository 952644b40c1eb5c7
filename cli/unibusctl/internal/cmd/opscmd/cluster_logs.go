package opscmd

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
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/ops/serverlog"
	"unibus.internal/cli/unibusctl/internal/ops/target"
	"unibus.internal/cli/unibusctl/internal/selftest"
	"unibus.internal/cli/unibusctl/internal/term"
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
		Name: "logs", Usage: "show permission violations and slow consumers, from the servers' logs",
		Description: "It reads the files of a local cluster, or else the journal of each node of the inventory, by ssh. If it\n" +
			"cannot read one, it shows the others, and the exit code is 3. Refused logins are in conn problems, and\n" +
			"the messages of a room in history ROOM. It also shows failed TLS handshakes, too many subscriptions,\n" +
			"and overloaded streams that have dropped messages.\n\n" +
			"For the full logs, run on a node: journalctl -u 'unibus-*'\n\n" +
			"   unibusctl logs\n   unibusctl logs --user billing --since 2d --inventory nodes.env",
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "user", Usage: "only those of `USER`", Action: cmdutil.SkipIfEmpty(cmdutil.ParseInto(&o.user, cmdutil.ParseUserName))},
			&cli.StringFlag{
				Name: "account", Usage: "only those in the application account `ACCOUNT`",
				Action: cmdutil.SkipIfEmpty(cmdutil.ParseInto(&o.account, bus.ParseAppAccount)),
			},
			&cli.StringFlag{
				Name: "since", Value: "1h", Usage: "begin at this `TIME`, or this long ago (90m, 30d)",
				Action: cmdutil.SkipIfEmpty(cmdutil.ParseInto(&o.since, a.ParsePastTime)),
			},
			cmdutil.InventoryFlag(&o.Inventory),
			cmdutil.SSHConfigFlag(&o.Access),
			&cli.StringFlag{Name: "local", TakesFile: true, Usage: "`DIR` of a local cluster, if it is not the one in use", Destination: &o.Access.Local},
		},
		Action: func(c *cli.Context) error {
			if err := o.resolve(a, target.AnyCluster); err != nil {
				return err
			}
			return runClusterLogs(c.Context, a, o)
		},
	}
}

func runClusterLogs(ctx context.Context, a *cmdutil.App, o clusterLogsOptions) error {
	if !term.Exists(o.Inventory) {
		return &term.UsageError{
			Problem: "the servers' logs are on the nodes, and there is no inventory " + term.Quote(o.Inventory) + ": set --inventory FILE",
			Next:    "unibusctl conn problems, for refused logins and slow consumers; unibusctl history ROOM, for messages",
		}
	}
	inventory, err := inventory.Read(o.Inventory)
	if err != nil {
		return err
	}
	if o.account != "" && !slices.Contains(inventory.AccountNames(), o.account) { // a removed one may still be in the logs
		a.WarnAlways("%s declares no account %s", o.Inventory, o.account)
	}
	hosts, err := remote.Hosts(inventory, o.Access)
	if err != nil {
		return err
	}
	handles, err := readHandles(ctx, a, o.user)
	if err != nil {
		return err
	}
	report, readErr := serverlog.Read(ctx, hosts, o.since)
	for i, e := range report.Entries {
		report.Entries[i].Handle = handles[e.NKey]
	}
	report.Entries = slices.DeleteFunc(report.Entries, func(e serverlog.Entry) bool {
		isOfUser := o.user == "" || o.user == e.NKey || o.user == string(e.Handle)
		return !isOfUser || (o.account != "" && e.Account != o.account)
	})
	if err := printServerLogs(a, report, handles, o); err != nil {
		return err
	}
	if readErr != nil {
		a.Warn(readErr)
		return bus.E(bus.Unavailable, "the log of %s is missing here", strings.Join(report.Missing, ", "))
	}
	return nil
}

// readHandles returns the handle of each key. The logs are needed most when the cluster does not answer, so a failed request is
// only a warning, unless the caller has asked for a handle.
func readHandles(ctx context.Context, a *cmdutil.App, wanted string) (map[string]bus.Handle, error) {
	users, err := cmdutil.QueryBackend(ctx, a, func(ctx context.Context, b cmdutil.Backend) ([]bus.UserInfo, error) {
		return b.AllUsers(ctx, bus.UserQuery{})
	})
	handles := map[string]bus.Handle{}
	for _, u := range users {
		handles[u.NKey] = u.Handle
	}
	_, notHandle := bus.ParseHandle(wanted)
	isKnown := slices.ContainsFunc(users, func(u bus.UserInfo) bool { return string(u.Handle) == wanted })
	switch {
	case err != nil && notHandle == nil:
		return nil, err
	case err != nil:
		a.Infof("WARNING: cannot look up the handles, so users are shown by their keys: %v", err)
	case notHandle == nil && !isKnown:
		return nil, bus.E(bus.NotFound, "no user %s", wanted).WithHint("unibusctl user list")
	}
	return handles, nil
}

func printServerLogs(a *cmdutil.App, report serverlog.Report, handles map[string]bus.Handle, o clusterLogsOptions) error {
	for _, node := range report.Cut {
		a.Infof("WARNING: %s has too many such lines, and only the newest are counted", node)
	}
	if a.JSON {
		return a.Print(report, nil)
	}
	nameOf := func(nkey string) string { return cmp.Or(string(handles[nkey]), nkey, "-") }
	shown, leftOut := report.Entries, []string(nil)
	if o.user == "" {
		shown, leftOut = thinLogEntries(report.Entries, nameOf)
	}
	err := cmdutil.ShowList(a, shown, table.Row{"last (utc)", "count", "user", "account", "what"}, func(e serverlog.Entry) table.Row {
		what := cmdutil.NKeyPattern.ReplaceAllStringFunc(describeLogEntry(e), func(nkey string) string { return "<" + nameOf(nkey) + ">" })
		return table.Row{e.Last.Format("01-02 15:04:05"), e.Count, nameOf(e.NKey), describeLogAccount(e), what}
	})
	if len(shown) == 0 && len(report.Missing) == 0 {
		a.Infof("no permission violations or slow consumers since %s, as far back as the nodes keep their logs", term.FormatTime(&o.since))
	}
	if len(leftOut) > 0 {
		a.Infof("--user shows more of %s", term.JoinFirst(leftOut, 5, len(leftOut)))
	}
	if slices.ContainsFunc(leftOut, selftest.IsUser) {
		a.Infof("unibus tests itself with users named doctor-..., who try what must be refused.")
	}
	if i := slices.IndexFunc(shown, func(e serverlog.Entry) bool { return e.Subject != "" }); i >= 0 {
		a.Infof("Next: %s", bus.Command("unibusctl acl explain %s", nameOf(shown[i].NKey)))
	}
	return err
}

// thinLogEntries leaves out the older entries of users who have many, and all entries of the doctor's
// temporary users. It returns the names of both kinds of users, because anybody who may choose a handle could
// otherwise hide behind a name like the doctor's.
func thinLogEntries(entries []serverlog.Entry, nameOf func(nkey string) string) (shown []serverlog.Entry, leftOut []string) {
	rows := map[string]int{}
	for _, e := range entries {
		name := nameOf(e.NKey)
		isOfDoctor := e.Account == "" && selftest.IsUser(name)
		if e.Kind == serverlog.StreamOverload { // it has no user, so no --user could show it
			shown = append(shown, e)
			continue
		}
		rows[name]++
		switch {
		case !isOfDoctor && rows[name] <= maxLogRowsPerUser:
			shown = append(shown, e)
		case e.NKey != "" && !slices.Contains(leftOut, name):
			leftOut = append(leftOut, name)
		}
	}
	return shown, leftOut
}

func describeLogAccount(e serverlog.Entry) string {
	switch e.NATSAccount {
	case "BUS":
		return "(rooms)"
	case "WAIT":
		return "(suspended)"
	}
	return cmp.Or(string(e.Account), e.NATSAccount, "-")
}

func describeLogEntry(e serverlog.Entry) string {
	switch {
	case e.Kind == serverlog.SlowConsumer:
		return "dropped as a slow consumer, on " + e.Node
	case e.Kind == serverlog.SubscriptionLimit:
		return "has reached the limit of subscriptions of a connection"
	case e.Kind == serverlog.StreamOverload:
		return term.OneLine("stream " + e.Stream + " has dropped messages, on " + e.Node)
	case e.Kind == serverlog.TLSFailure:
		return term.OneLine("TLS failed from " + e.Address + ": does the client have the right CA?")
	case e.Kind == serverlog.Publish:
		return term.OneLine("may not publish to " + e.Subject)
	case e.Kind == serverlog.Reply:
		return term.OneLine("may not ask for replies on " + e.Subject)
	case e.Queue != "":
		return term.OneLine(fmt.Sprintf("may not subscribe to %s in queue group %s", e.Subject, e.Queue))
	}
	return term.OneLine("may not subscribe to " + e.Subject)
}
