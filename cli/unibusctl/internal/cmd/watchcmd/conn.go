package watchcmd

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/wording"
)

// scopeHelp tells the reader of a command's help whose connections they see.
const scopeHelp = "Admins and auditors see everything. Other users see what concerns themselves, and the accounts in which they\n" +
	"have full or read-only access.\n\n"

// notePartial says that a list leaves out what the user may not see.
func notePartial(a *cmdutil.App, isPartial bool) {
	if isPartial {
		a.Infof("This covers only you, and the accounts in which you have full or read-only access.")
	}
}

// ConnCommand returns `unibusctl conn` and its subcommands.
func ConnCommand(a *cmdutil.App) *cli.Command {
	return &cli.Command{
		Name: "conn", Usage: "list and close connections, and see why they fail",
		Subcommands: []*cli.Command{connListCommand(a), connProblemsCommand(a), connKickCommand(a)},
	}
}

func connListCommand(a *cmdutil.App) *cli.Command {
	var q bus.ConnectionQuery
	return &cli.Command{
		Name: "list", Usage: "list the open connections on all nodes",
		Description: "Shows who is connected to each node, and with which login token. Add --verbose for traffic: IN counts messages from the client, and\n" +
			"OUT counts messages to it. Some connections are only used to publish to rooms that store messages. These are marked " +
			"\"publish stream\", or \"line\" if you use --verbose.\n\n" +
			"To see who is subscribed to a subject, add --account and --subject. This doesn't find clients that read the subject " +
			"from a stream: for those, see `unibusctl consumer list`.\n\n" +
			scopeHelp +
			"If a server doesn't respond, the command reports it, lists the other servers' connections and exits with\ncode 3.\n\n" +
			"   unibusctl conn list --user alice\n   unibusctl conn list --room ops --server n2\n   unibusctl conn list --account shop\n" +
			"   unibusctl conn list --account shop --subject orders.new",
		Flags: []cli.Flag{
			&cli.StringFlag{
				Name: "user", Usage: "show only connections from `USER`", Action: cmdutil.ParseInto(&q.User, cmdutil.ParseUserName),
			},
			&cli.StringFlag{
				Name: "room", Usage: "show only connections from current members of `ROOM`",
				Action: cmdutil.ParseInto(&q.Room, bus.ParseRoomID),
			},
			&cli.StringFlag{
				Name: "account", Usage: "show only connections to the application account `ACCOUNT`",
				Action: cmdutil.ParseInto(&q.Account, bus.ParseAppAccount),
			},
			&cli.StringFlag{
				Name: "subject", Usage: "show only connections that are subscribed to `SUBJECT`; requires --account", Destination: &q.Subject,
			},
			&cli.StringFlag{Name: "server", Usage: "show only connections to `NODE`", Destination: &q.Server},
			&cli.BoolFlag{Name: "busiest", Usage: "measure traffic for 5 seconds, and show the ten connections that transfer the most bytes"},
		},
		Action: func(c *cli.Context) error {
			if q.Subject != "" && q.Account == "" {
				return clierr.Usagef("--subject needs --account ACCOUNT to say which account it is in")
			}
			if c.Bool("busiest") {
				return runConnBusiest(c.Context, a, q)
			}
			return runConnList(c.Context, a, q)
		},
	}
}

// runConnList prints the connections that match q, and warns about users who have recently hit their connection limit.
func runConnList(ctx context.Context, a *cmdutil.App, q bus.ConnectionQuery) error {
	var limitEvents []bus.AuditRecord
	list, err := cmdutil.QueryBackend(ctx, a, func(ctx context.Context, b cmdutil.Backend) (bus.ConnectionList, error) {
		list, err := b.Connections(ctx, q)
		// The limit is on connections to rooms, and a caller who gets a partial list may not read the audit log.
		if err == nil && q.Account == "" && !list.IsPartial { // the query only adds warnings, so its error is ignored
			limitEvents, _, _ = b.Audit(ctx,
				bus.AuditQuery{Action: bus.AuditConnectionLimit, User: q.User, Since: a.Now().Add(-protocol.AuditConnectionLimitInterval)})
		}
		return list, err
	})
	if err != nil {
		return err
	}

	if err := printConnections(a, list); err != nil {
		return err
	}
	notePartial(a, list.IsPartial)

	for _, c := range list.Connections {
		if i := slices.IndexFunc(limitEvents, func(r bus.AuditRecord) bool { return r.User == c.NKey }); i >= 0 {
			// For example: "WARNING: alice has more than 100 connections: the oldest are closed. Too many clients ...".
			a.Infof("WARNING: %s has %s. Too many clients are connecting as this user: stop some, or create a separate user for each",
				connectionUserLabel(c), limitEvents[i].Detail)
			limitEvents = slices.DeleteFunc(limitEvents, func(r bus.AuditRecord) bool { return r.User == c.NKey }) // warn once per user
		}
	}
	return checkAllServersResponded(list)
}

// checkAllServersResponded returns an error if a server is missing from the list.
func checkAllServersResponded(list bus.ConnectionList) error {
	if len(list.Missing) == 0 {
		return nil
	}
	return bus.E(bus.Unavailable, "%s did not answer, so the connections to that server are not listed (servers that responded: %s)",
		strings.Join(list.Missing, ", "), list.Servers).
		WithHint("unibusctl cluster status")
}

// printConnections prints a list of connections: as a short table in a terminal, and otherwise with their traffic.
func printConnections(a *cmdutil.App, list bus.ConnectionList) error {
	if len(list.Connections) == 0 && !a.JSON {
		a.Infof("no matching connections (servers that responded: %s)", list.Servers)
	}
	if a.IsBrief() {
		return showConnections(a, list.Connections)
	}
	return term.PrintRows(&a.Console, list, list.Connections,
		table.Row{"user", "server", "cid", "since", "address", "client", "in", "out", "subs", "token"},
		func(c bus.ConnectionInfo) table.Row {
			return table.Row{
				connectionUserLabel(c), c.Server, c.CID, wording.FormatTime(&c.Since), c.Address, cmdutil.DescribeClient(c),
				formatTraffic(c.InMsgs, c.InBytes), formatTraffic(c.OutMsgs, c.OutBytes), c.Subscriptions, c.Token,
			}
		})
}

// connectionUserLabel returns the username, or else the key, of a connection's user, such as "alice", "alice
// (suspended)" or "alice in shop" for a connection to an application account.
func connectionUserLabel(c bus.ConnectionInfo) string {
	name := cmp.Or(string(c.Handle), c.NKey)
	switch {
	case c.Suspended:
		return name + " (suspended)"
	case c.Account != "":
		return name + " in " + string(c.Account)
	}
	return name
}

func formatTraffic(msgs, bytes int64) string {
	return fmt.Sprintf("%d (%s)", msgs, wording.FormatSize(bytes))
}

type connKickOptions struct {
	user    string
	account bus.AppAccount
	server  string
	cid     uint64
	dryRun  bool
}

func connKickCommand(a *cmdutil.App) *cli.Command {
	var o connKickOptions
	return &cli.Command{
		Name: "kick", ArgsUsage: "USER", Usage: "close a user's connections; their clients reconnect",
		Description: "Disconnects a user's clients. The user keeps their access, so the clients can reconnect immediately.\n\n" +
			"With --account, only the connections to that account are closed. Its owners may do that too.\n\n" +
			"To remove access as well as disconnect, use `unibusctl account revoke`. Admins can also use\n" +
			"`unibusctl user suspend`, `unibusctl user revoke` or `unibusctl room remove`.\n\n" +
			"   unibusctl conn kick alice --yes\n" +
			"   unibusctl conn kick shop-mailer --account shop --yes\n" +
			"   unibusctl conn kick alice --server n1 --cid 77 --yes",
		Flags: []cli.Flag{
			&cli.StringFlag{
				Name: "account", Usage: "close only connections to the application account `ACCOUNT`",
				Action: cmdutil.ParseInto(&o.account, bus.ParseAppAccount),
			},
			&cli.StringFlag{Name: "server", Usage: "close only connections to `NODE`", Destination: &o.server},
			&cli.Uint64Flag{Name: "cid", Usage: "close only the connection with this ID `NUMBER`; requires --server", Destination: &o.cid},
			term.DryRunFlag(&o.dryRun),
		},
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&o.user, cmdutil.ParseUserName)),
		Action: func(c *cli.Context) error {
			switch {
			case c.IsSet("cid") && o.cid == 0:
				return clierr.Usagef("--cid needs the number of a connection, as shown by unibusctl conn list")
			case o.cid != 0 && o.server == "":
				return clierr.Usagef("--cid also needs --server NODE, because connection IDs are only unique within one server")
			}
			return runConnKick(c.Context, a, o)
		},
	}
}

// runConnKick asks for confirmation, and then closes a user's connections. With --dry-run, it only lists them.
func runConnKick(ctx context.Context, a *cmdutil.App, o connKickOptions) (err error) {
	if o.account == "" {
		if o.account, err = defaultKickAccount(ctx, a, o.user); err != nil {
			return err
		}
	}
	whose := o.user
	if o.account != "" {
		whose += " in account " + string(o.account)
	}

	if o.dryRun {
		list, err := cmdutil.QueryBackend(ctx, a, func(ctx context.Context, b cmdutil.Backend) (bus.ConnectionList, error) {
			return b.Connections(ctx, bus.ConnectionQuery{User: o.user, Account: o.account, Server: o.server})
		})
		if err != nil {
			return err
		}

		details := []string{}
		for _, conn := range list.Connections {
			if o.cid == 0 || conn.CID == o.cid {
				details = append(details, fmt.Sprintf("%s/%d from %s, %s", conn.Server, conn.CID, conn.Address, cmdutil.DescribeClient(conn)))
			}
		}

		plan := fmt.Sprintf("close %s of %s", wording.Pluralize(len(details), "connection"), whose)
		if err := a.PrintPlan(plan, details...); err != nil {
			return err
		}
		return checkAllServersResponded(list)
	}

	if err := a.Confirm(fmt.Sprintf("close the connections of %s?", whose)); err != nil {
		return err
	}
	return a.ApplyChange(ctx,
		func(ctx context.Context, b cmdutil.Backend) (bus.Change, error) {
			if o.account == "" {
				return b.Kick(ctx, o.user, o.server, o.cid)
			}
			return b.KickInAccount(ctx, o.account, o.user, o.server, o.cid)
		},
		func(context.Context, cmdutil.Backend) {}) // nothing to do after the change
}

// defaultKickAccount returns the account that an owner means if they name none. It returns "" for anybody else.
func defaultKickAccount(ctx context.Context, a *cmdutil.App, user string) (bus.AppAccount, error) {
	if a.Settings.Direct {
		return "", nil
	}

	me, err := cmdutil.QueryBackend(ctx, a, func(ctx context.Context, b cmdutil.Backend) (bus.UserDetail, error) { return b.Me(ctx) })
	switch {
	case err != nil, me.Role == bus.Admin, len(me.OwnedAccounts) == 0:
		return "", err
	case len(me.OwnedAccounts) > 1:
		return "", &clierr.UsageError{
			Problem: "you own several accounts, so choose one with --account",
			Next:    bus.Command("unibusctl conn kick %s --account %s", user, me.OwnedAccounts[0]),
		}
	}
	return me.OwnedAccounts[0], nil
}

func showConnections(a *cmdutil.App, list []bus.ConnectionInfo) error {
	header := table.Row{"user", "node", "cid", "age", "address", "client"}
	const tokenColumn = 5 // before the client, which a narrow terminal cuts off
	hasTokens := slices.ContainsFunc(list, func(c bus.ConnectionInfo) bool { return c.Token != "" })
	if hasTokens {
		header = slices.Insert(header, tokenColumn, "token")
	}

	return cmdutil.ShowList(a, list, header, func(c bus.ConnectionInfo) table.Row {
		clientName := strings.Replace(cmdutil.DescribeClient(c), "(line)", "(publish stream)", 1)
		if c.Leaf { // put it first, because a narrow terminal cuts off the end
			clientName = strings.TrimSpace("(leaf node) " + clientName)
		}
		row := table.Row{cmdutil.ShortKey(connectionUserLabel(c)), c.Server, c.CID, cmdutil.AgeOf(a, c.Since), c.Address, clientName}
		if hasTokens {
			row = slices.Insert(row, tokenColumn, any(c.Token))
		}
		return row
	})
}
