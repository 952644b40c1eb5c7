package accesscmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/grantcheck"
	"unibus.internal/cli/unibusctl/internal/ops/rollout"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/applimit"
)

const declareAccountsHint = "unibusctl help declare-accounts"

func accountListCommand(a *cmdutil.App) *cli.Command {
	return &cli.Command{
		Name: "list", Usage: "list the accounts, with their usage and limits",
		Description: "Lists application accounts with their users, connections, streams and disk usage. Admins and auditors see every " +
			"application account. Other users see the accounts they have access to. Exits with code 3 if a node doesn't respond.\n\n" +
			"   unibusctl account list",
		Action: func(c *cli.Context) error {
			return a.WithBackend(c.Context, cmdutil.AccountsTimeout, func(ctx context.Context, b cmdutil.Backend) error {
				list, err := b.AppAccounts(ctx, bus.AppAccountQuery{})
				if err != nil {
					return err
				}
				return cmp.Or(printAccounts(a, list), cmdutil.CheckAccountsComplete(list))
			})
		},
	}
}

func printAccounts(a *cmdutil.App, list bus.AppAccountList) error {
	defer warnAboutAccounts(a, list)
	if len(list.Accounts) == 0 && !a.JSON {
		a.Infof("There is no account that you can access. Admins grant access, and operators add accounts: unibusctl help accounts")
		return nil
	}
	header := table.Row{"account", "users", "connections", "streams", "disk"}
	if a.IsPretty() { // a pipe keeps its released columns
		header = append(header, "reserved")
	}
	return term.PrintRows(&a.Console, list, list.Accounts, header, func(i bus.AppAccountInfo) table.Row {
		if !i.Declared {
			return table.Row{i.Name, i.Users, "-", "-", "not declared", "-"}[:len(header)]
		}
		reserved := "-"
		if i.Reservations != nil {
			reserved = fmt.Sprintf("%d%%", i.Reservations.Disk.Reserved*100/max(i.Limits.Disk, 1))
		}
		return table.Row{
			i.Name, i.Users, fmt.Sprintf("%d/%d", i.Usage.Connections, i.Limits.Connections),
			fmt.Sprintf("%d/%d", i.Usage.Streams, i.Limits.Streams), formatFraction(i.Usage.Disk, i.Limits.Disk), reserved,
		}[:len(header)]
	})
}

// formatFraction returns the part of a limit that is in use, such as "12% of 1.0 GiB".
func formatFraction(used, limit int64) string {
	return fmt.Sprintf("%d%% of %s", used*100/max(limit, 1), term.FormatSize(limit))
}

func warnAboutAccounts(a *cmdutil.App, list bus.AppAccountList) {
	for _, account := range list.Accounts {
		if !slices.ContainsFunc(list.Leftovers, func(left bus.AppAccountLeftovers) bool { return left.Account == account.Name }) {
			warnAboutAccount(a, account)
		}
	}
	var ended []string // no command removes such grants, so they get one line and no warning
	for _, left := range list.Leftovers {
		if left.HasOnlyEnded() {
			ended = append(ended, string(left.Account))
		} else {
			warnAboutLeftovers(a, left)
		}
	}
	if len(ended) > 0 {
		a.Infof("These removed accounts still have inactive grants or invites, which a new account with the same name would inherit: %s.",
			strings.Join(ended, ", "))
	}
}

func warnAboutLeftovers(a *cmdutil.App, left bus.AppAccountLeftovers) {
	a.Infof("WARNING: no server has the account %s, but access to it is still configured. A new account with this name would inherit:", left.Account)
	rollout.PrintLeftovers(&a.Console, left)
}

func warnAboutAccount(a *cmdutil.App, i bus.AppAccountInfo) {
	switch {
	case !i.Declared:
		a.Infof("WARNING: no server has the account %s, but users still have grants for it. These will work again if you add the "+
			"account. To list them: %s",
			i.Name, bus.Command("unibusctl account show %s", i.Name))
	case len(i.MissingOn) > 0:
		a.Infof("WARNING: account %s is missing on %s: to add the "+
			"account there, run %s", i.Name, strings.Join(i.MissingOn, " and "), cmdutil.ApplyHint(a))
	}
	if i.Reservations != nil {
		warnAboutHeadroom(a, i.Name, "disk", i.Reservations.Disk, i.Limits.Disk)
		warnAboutHeadroom(a, i.Name, "memory", i.Reservations.Memory, i.Limits.Memory)
	}
}

// warnAboutHeadroom tells of streams that will stop when they are full. resource is the key of the limit in the inventory.
func warnAboutHeadroom(a *cmdutil.App, name bus.AppAccount, resource string, r bus.AppReservation, limit int64) {
	if !r.LacksHeadroom(limit) {
		// At a terminal, the tables have the reserved space.
		isMuch := r.Reserved > limit/5*4
		if isMuch || (r.Reserved > 0 && !a.IsPretty() && !a.JSON) {
			a.Infof("The streams of account %s reserve %s of its %s of %s. New streams can reserve only the rest.",
				name, term.FormatSize(r.Reserved), term.FormatSize(limit), resource)
		}
		if isMuch {
			a.Infof("To make room, give the account more %s or lower a stream's max_bytes. To see what each stream reserves: %s",
				resource, bus.Command("unibusctl stream list %s", name))
		}
		return
	}
	a.Infof("WARNING: the streams of account %s reserve %s of its %s %s limit, which leaves no headroom. A full stream may refuse new "+
		"messages instead of discarding old ones. Lower a stream's max_bytes, or raise the account's limit to at least %[4]s=%dMB: %s",
		name, term.FormatSize(r.Reserved), term.FormatSize(limit), resource, (r.Needed()+1<<20-1)>>20, declareAccountsHint)
}

// accountDetail is the result of account show.
type accountDetail struct {
	bus.AppAccountInfo
	Grants    []bus.GrantInfo  `json:"-"`
	Described []describedGrant `json:"grants"`
	Missing   []string         `json:"missing"`
}

func accountShowCommand(a *cmdutil.App) *cli.Command {
	var name bus.AppAccount
	return &cli.Command{
		Name: "show", ArgsUsage: "ACCOUNT", Usage: "show an account's limits, usage, users and streams",
		Description: "Use this command to see how full an account is and who can connect to it. Sizes include every replica. If you aren't " +
			"an admin or auditor, you see only your own access.\n\nExits with code 3 if a node doesn't respond.\n\n" +
			"   unibusctl account show shop",
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&name, bus.ParseAppAccount)),
		Action: func(c *cli.Context) error {
			return a.WithBackend(c.Context, cmdutil.AccountsTimeout, func(ctx context.Context, b cmdutil.Backend) error { return runAccountShow(ctx, a, b, name) })
		},
	}
}

func runAccountShow(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, name bus.AppAccount) error {
	list, err := b.AppAccounts(ctx, bus.AppAccountQuery{Account: name})
	if err != nil {
		return err
	}
	for _, left := range list.Leftovers {
		warnAboutLeftovers(a, left)
	}
	if len(list.Accounts) == 0 {
		return bus.E(bus.NotFound, "there is no account %s, or you don't have permission to see it", name).WithHint("unibusctl account list")
	}
	detail := accountDetail{AppAccountInfo: list.Accounts[0], Missing: list.Missing}
	if detail.Grants, err = b.Grants(ctx, bus.GrantQuery{Account: name}); err != nil {
		return err
	}
	if a.JSON {
		detail.Described = []describedGrant{}
		for _, g := range detail.Grants {
			detail.Described = append(detail.Described, describedGrant{g, grantcheck.Describe(g.AccountRights)})
		}
		err = a.Print(detail, nil)
	} else {
		err = showAccount(a, detail)
	}
	return cmp.Or(err, cmdutil.CheckAccountsComplete(list))
}

func showAccount(a *cmdutil.App, d accountDetail) (err error) {
	if d.Declared {
		err = showAccountLimits(a, d.AppAccountInfo)
	}
	if d.Declared && len(d.Grants) > 0 {
		err = errors.Join(err, a.PrintText("\n"))
	}
	err = errors.Join(err, showAccountUsers(a, d.Grants))
	if len(d.Streams) > 0 {
		err = errors.Join(err, a.PrintText("\n"), showAccountStreams(a, d.Streams))
		a.Infof("To see stream limits and consumer lag: %s", bus.Command("unibusctl stream list %s", d.Name))
	}
	err = errors.Join(err, showShares(a, d.Shares, d.Grants))
	if d.Leaves != nil {
		a.Infof("Leaf nodes are allowed to connect to this account at these addresses: %s.", strings.Join(d.Leaves.Addresses, ", "))
	}
	if d.Declared { // for an undeclared account, runAccountShow has printed what is left of it
		warnAboutAccount(a, d.AppAccountInfo)
	}
	if len(d.Grants) == 0 {
		a.Infof("Nobody has access to this account yet. To give a user access: %s", bus.Command("unibusctl account grant %s USER", d.Name))
	}
	return err
}

func showAccountLimits(a *cmdutil.App, i bus.AppAccountInfo) error {
	header := table.Row{"resource", "used", "limit", "reserved"}
	return cmdutil.ShowList(a, applimit.Of(i.Limits), header, func(limit applimit.Limit) table.Row {
		format := limit.Format
		if limit.IsSize() {
			format = term.FormatSize
		}
		used, reserved := "-", ""
		if limit.IsMeasured {
			used = format(limit.Get(i.Usage))
		}
		if r, ok := limit.Reservation(i.Reservations); ok && a.IsPretty() { // a pipe keeps its released columns
			reserved = format(r.Reserved)
		}
		return table.Row{limit.Label(), used, format(limit.Get(i.Limits)), reserved}
	})
}

func showAccountUsers(a *cmdutil.App, grants []bus.GrantInfo) error {
	grants = slices.SortedFunc(slices.Values(grants), func(x, y bus.GrantInfo) int { return cmp.Compare(x.Handle, y.Handle) })
	err := cmdutil.ShowList(a, grants, table.Row{"user", "rights", "expires", "note"}, func(g bus.GrantInfo) table.Row {
		var notes []string
		if g.Status != bus.Active {
			notes = append(notes, string(g.Status))
		}
		if g.MaxConnections != 0 {
			notes = append(notes, g.MaxConnections.String())
		}
		if g.Default {
			notes = append(notes, "default")
		}
		if g.Mode == bus.AccountPatterns && !a.IsPretty() { // a pipe has no width, and gets one line for each user
			notes = append(notes, g.String())
		}
		if g.Afterwards != nil { // last, because all that follows "then" describes the later grant
			notes = append(notes, "then "+g.Afterwards.String())
		}
		return table.Row{g.Handle, g.Mode, cmdutil.ExpiresIn(a, g.ExpiresAt), strings.Join(notes, ", ")}
	})
	if err != nil || !a.IsPretty() {
		return err
	}
	return showAccountPatterns(a, grants)
}

// showAccountPatterns prints each set of patterns once, because all hosts of a fleet have the same set.
func showAccountPatterns(a *cmdutil.App, grants []bus.GrantInfo) error {
	var texts []string
	users := map[string][]string{}
	effective := map[string]grantcheck.Description{}
	for _, g := range grants {
		if g.Mode != bus.AccountPatterns {
			continue
		}
		text := g.String()
		if users[text] == nil {
			texts = append(texts, text)
			effective[text] = grantcheck.Describe(g.AccountRights)
		}
		users[text] = append(users[text], string(g.Handle))
	}
	for _, text := range texts {
		if err := a.PrintWrapped("Patterns of %s: %s", strings.Join(users[text], ", "), text); err != nil {
			return err
		}
		if err := a.PrintFields(permissionFields(effective[text])); err != nil {
			return err
		}
	}
	return nil
}

func showAccountStreams(a *cmdutil.App, streams []bus.AppStream) error {
	header := table.Row{"stream", "storage", "replicas", "messages", "size", "consumers"}
	return cmdutil.ShowList(a, streams, header, func(s bus.AppStream) table.Row {
		storage := "file"
		replicas := fmt.Sprint(len(s.Nodes))
		if s.Memory {
			storage = "memory"
		}
		switch {
		case s.SingleReplica:
			replicas = "only " + strings.Join(s.Nodes, " ")
		case s.Leader == "":
			replicas += ", no leader"
		}
		return table.Row{s.Name, storage, replicas, s.Messages, term.FormatSize(int64(s.Bytes)), s.Consumers}
	})
}
