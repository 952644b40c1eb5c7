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
	"unibus.internal/cli/unibusctl/internal/access/grantcheck"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/ops/leftovers"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/account/applimit"
	"unibus.internal/internal/wording"
)

const declareAccountsHint = "unibusctl help declare-accounts"

func accountListCommand(a *cmdutil.App) *cli.Command {
	return &cli.Command{
		Name: "list", Usage: "list the accounts, with their usage and limits",
		Description: "Lists application accounts with their users, connections, streams and disk usage. Admins and auditors see every " +
			"application account. Other users see the accounts they have access to, and need full or read-only access to count an " +
			"account's users. Exits with code 3 if a node doesn't respond.\n\n" +
			"   unibusctl account list",
		Action: func(c *cli.Context) error {
			return a.WithBackend(c.Context, cmdutil.AccountsTimeout, func(ctx context.Context, b cmdutil.Backend) error {
				list, err := b.AppAccounts(ctx, bus.AppAccountQuery{})
				if err != nil {
					return err
				}
				defer noteHiddenUsers(a, hiddenUsersOf(ctx, a, b, list.Accounts))
				return cmp.Or(printAccounts(a, list), cmdutil.CheckAccountsComplete(list))
			})
		},
	}
}

// hiddenUsersOf returns the names of the accounts in which the cluster counts and lists only the caller.
func hiddenUsersOf(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, accounts []bus.AppAccountInfo) (hidden []string) {
	for _, account := range accounts {
		if !account.AllUsers {
			hidden = append(hidden, string(account.Name))
		}
	}
	if len(hidden) == 0 {
		return nil
	}

	// A node of the previous release never sets AllUsers, but shows admins and auditors everyone.
	if c, _ := readCaller(ctx, a, b); c.seesEverything() {
		return nil
	}
	return hidden
}

// noteHiddenUsers says that the output counts or lists only the caller as a user of these accounts.
func noteHiddenUsers(a *cmdutil.App, accounts []string) {
	if len(accounts) > 0 {
		a.Infof("Only you are shown as a user of %s. Seeing an account's other users needs full or read-only access.", strings.Join(accounts, ", "))
	}
}

// printAccounts prints the table of "account list", followed by any warnings about the accounts.
func printAccounts(a *cmdutil.App, list bus.AppAccountList) error {
	defer warnAboutAccounts(a, list)

	if len(list.Accounts) == 0 && !a.JSON {
		a.Infof("There is no account that you can access. Admins grant access, and operators add accounts: unibusctl help accounts")
		return nil
	}

	header := table.Row{"account", "users", "connections", "streams", "disk"}
	if a.IsPretty() { // pipes keep the original columns, because scripts rely on them
		header = append(header, "reserved")
	}
	return term.PrintRows(&a.Console, list, list.Accounts, header, func(account bus.AppAccountInfo) table.Row {
		if !account.Declared { // no server has the account, but users have grants for it
			return table.Row{account.Name, account.Users, "-", "-", "not declared", "-"}[:len(header)]
		}
		reserved := "-"
		if account.Reservations != nil {
			reserved = fmt.Sprintf("%d%%", account.Reservations.Disk.Reserved*100/max(account.Limits.Disk, 1))
		}
		return table.Row{
			account.Name, account.Users, fmt.Sprintf("%d/%d", account.Usage.Connections, account.Limits.Connections),
			fmt.Sprintf("%d/%d", account.Usage.Streams, account.Limits.Streams), formatFraction(account.Usage.Disk, account.Limits.Disk), reserved,
		}[:len(header)]
	})
}

// formatFraction returns the part of a limit that is in use, such as "12% of 1.0 GiB".
func formatFraction(used, limit int64) string {
	return fmt.Sprintf("%d%% of %s", used*100/max(limit, 1), wording.FormatSize(limit))
}

// warnAboutAccounts prints the warnings for a list of accounts, and names the removed accounts that records still refer to.
func warnAboutAccounts(a *cmdutil.App, list bus.AppAccountList) {
	var reserved []string
	for _, left := range list.Leftovers {
		reserved = append(reserved, string(left.Account))
	}
	for _, account := range list.Accounts {
		if !slices.Contains(reserved, string(account.Name)) {
			warnAboutAccount(a, account)
		}
	}

	if len(reserved) > 0 {
		a.Infof("No server has these accounts, and their names stay reserved for the access that is stored for them: %s.",
			strings.Join(reserved, ", "))
	}
}

// printLeftovers lists the records that refer to an account that no server has.
func printLeftovers(a *cmdutil.App, left bus.AppAccountLeftovers) {
	a.Infof("No server has the account %s. Its name stays reserved, because these records refer to it:", left.Account)
	for _, kind := range leftovers.Describe(left) {
		a.Infof("- %s", kind)
	}
}

// warnAboutAccount warns if an account is missing on some or all servers, or if its streams reserve most of its disk or
// memory.
func warnAboutAccount(a *cmdutil.App, account bus.AppAccountInfo) {
	switch {
	case !account.Declared:
		a.Infof("WARNING: no server has the account %s, but users still have grants for it. To list them: %s",
			account.Name, bus.Command("unibusctl account show %s", account.Name))
	case len(account.MissingOn) > 0:
		a.Infof("WARNING: account %s is missing on %s: to add the "+
			"account there, an operator runs %s", account.Name, strings.Join(account.MissingOn, " and "), cmdutil.ApplyHint(a))
	}

	if account.Reservations != nil {
		warnAboutHeadroom(a, account.Name, "disk", account.Reservations.Disk, account.Limits.Disk)
		warnAboutHeadroom(a, account.Name, "memory", account.Reservations.Memory, account.Limits.Memory)
	}
}

// warnAboutHeadroom reports how much of an account's limit its streams have reserved. It warns if so little is left
// that a full stream may reject new messages. resource is "disk" or "memory", as in the inventory.
func warnAboutHeadroom(a *cmdutil.App, name bus.AppAccount, resource string, reservation bus.AppReservation, limit int64) {
	if !reservation.LacksHeadroom(limit) {
		isMostlyReserved := reservation.Reserved > limit/5*4 // over 80%

		// In a terminal, the tables already show the reserved space, so mention it only if it is high.
		if isMostlyReserved || (reservation.Reserved > 0 && !a.IsPretty() && !a.JSON) {
			a.Infof("The streams of account %s reserve %s of its %s of %s. New streams can reserve only the rest.",
				name, wording.FormatSize(reservation.Reserved), wording.FormatSize(limit), resource)
		}
		if isMostlyReserved {
			a.Infof("To make room, give the account more %s or lower a stream's max_bytes. To see what each stream reserves: %s",
				resource, bus.Command("unibusctl stream list %s", name))
		}
		return
	}

	// The suggested limit is rounded up to whole megabytes.
	a.Infof("WARNING: the streams of account %s reserve %s of its %s %s limit, which leaves no headroom. A full stream may refuse new "+
		"messages instead of discarding old ones. Lower a stream's max_bytes, or raise the account's limit to at least %[4]s=%dMB: %s",
		name, wording.FormatSize(reservation.Reserved), wording.FormatSize(limit), resource, (reservation.Needed()+1<<20-1)>>20, declareAccountsHint)
}

// accountDetail is the result of account show.
type accountDetail struct {
	bus.AppAccountInfo
	Grants    []bus.GrantInfo  `json:"-"`
	Described []describedGrant `json:"grants"`
	Missing   []string         `json:"missing" doc:"Nodes that didn't respond. If there are any, the exit code is 3."`
}

func accountShowCommand(a *cmdutil.App) *cli.Command {
	var name bus.AppAccount
	return &cli.Command{
		Name: "show", ArgsUsage: "ACCOUNT", Usage: "show an account's limits, usage, users and streams",
		Description: "Use this command to see how full an account is and who can connect to it. Sizes include every replica. To see " +
			"other users, you need full or read-only access to the account, or must be an admin or auditor.\n\nExits with code 3 if a node doesn't respond.\n\n" +
			"   unibusctl account show shop",
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&name, bus.ParseAppAccount)),
		Action: func(c *cli.Context) error {
			return a.WithBackend(c.Context, cmdutil.AccountsTimeout, func(ctx context.Context, b cmdutil.Backend) error { return runAccountShow(ctx, a, b, name) })
		},
	}
}

// runAccountShow prints one account's limits, usage, grants and streams. It returns an error after printing if a node
// didn't respond.
func runAccountShow(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, name bus.AppAccount) error {
	list, err := b.AppAccounts(ctx, bus.AppAccountQuery{Account: name})
	if err != nil {
		return err
	}
	for _, left := range list.Leftovers {
		printLeftovers(a, left)
	}
	if len(list.Accounts) == 0 {
		return bus.E(bus.NotFound, "there is no account %s, or you don't have permission to see it", name).WithHint("unibusctl account list")
	}

	detail := accountDetail{AppAccountInfo: list.Accounts[0], Missing: list.Missing}
	if detail.Grants, err = b.Grants(ctx, bus.GrantQuery{Account: name}); err != nil {
		return err
	}
	defer noteHiddenUsers(a, hiddenUsersOf(ctx, a, b, list.Accounts))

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

// showAccount prints the text output of "account show": the tables of limits, users, streams and shares, followed by
// notes and warnings.
func showAccount(a *cmdutil.App, account accountDetail) (err error) {
	if account.Declared {
		err = showAccountLimits(a, account.AppAccountInfo)
	}
	if account.Declared && len(account.Grants) > 0 {
		err = errors.Join(err, a.PrintText("\n"))
	}
	err = errors.Join(err, showAccountUsers(a, account.Grants))
	if len(account.Streams) > 0 {
		err = errors.Join(err, a.PrintText("\n"), showAccountStreams(a, account.Streams))
		a.Infof("To see stream limits and consumer lag: %s", bus.Command("unibusctl stream list %s", account.Name))
	}
	err = errors.Join(err, showShares(a, account.Shares, account.Grants))

	if account.Leaves != nil {
		a.Infof("Leaf nodes are allowed to connect to this account at these addresses: %s.", strings.Join(account.Leaves.Addresses, ", "))
	}
	if account.AcceptsSingleReplicas {
		a.Infof("This account accepts streams with one replica, which a disk failure would lose.")
	}
	if account.Declared { // if no server has the account, runAccountShow has printed its leftovers
		warnAboutAccount(a, account.AppAccountInfo)
	}
	if len(account.Grants) == 0 {
		a.Infof("Nobody has access to this account yet. To give a user access: %s",
			bus.Command("unibusctl account grant %s USER --read-only", account.Name))
	}
	return err
}

// showAccountLimits prints a table with an account's usage of each limited resource.
func showAccountLimits(a *cmdutil.App, account bus.AppAccountInfo) error {
	header := table.Row{"resource", "used", "limit", "reserved"}
	return cmdutil.ShowList(a, applimit.Of(account.Limits), header, func(limit applimit.Limit) table.Row {
		format := limit.Format
		if limit.IsSize() {
			format = wording.FormatSize
		}

		used, reserved := "-", ""
		if limit.IsUsageMeasured {
			used = format(limit.Get(account.Usage))
		}
		if r, ok := limit.Reservation(account.Reservations); ok && a.IsPretty() { // pipes keep the original columns
			reserved = format(r.Reserved)
		}
		return table.Row{limit.Label(), used, format(limit.Get(account.Limits)), reserved}
	})
}

// showAccountUsers prints a table of the users that have a grant for an account. In a terminal, their subject patterns
// follow the table.
func showAccountUsers(a *cmdutil.App, grants []bus.GrantInfo) error {
	grants = slices.SortedFunc(slices.Values(grants), func(x, y bus.GrantInfo) int { return cmp.Compare(x.Handle, y.Handle) })
	err := cmdutil.ShowList(a, grants, table.Row{"user", "rights", "expires", "note"}, func(g bus.GrantInfo) table.Row {
		rights := string(g.Mode)
		if g.IsReadOnly() && a.IsPretty() { // scripts rely on the mode's name
			rights = "read-only"
		}
		if g.Owner && a.IsPretty() {
			rights = bus.OwnerTerm
		}
		if g.IsSubscribeOnly() {
			rights = string(bus.AccountSubscribeOnly)
		}
		return table.Row{g.Handle, rights, cmdutil.ExpiresIn(a, g.ExpiresAt), strings.Join(grantNotes(a, g), ", ")}
	})

	if err != nil || !a.IsPretty() {
		return err
	}
	return showAccountPatterns(a, grants)
}

// grantNotes returns the remarks about a grant for the "note" column of an account's users.
func grantNotes(a *cmdutil.App, g bus.GrantInfo) []string {
	var notes []string
	if g.Status != bus.Active {
		notes = append(notes, string(g.Status))
	} else if g.UserExpired {
		notes = append(notes, cmdutil.StatusExpired)
	}
	if g.MaxConnections != 0 {
		notes = append(notes, g.MaxConnections.String())
	}
	if g.Owner && !a.IsPretty() { // a pipe's rights column has only the mode
		notes = append(notes, bus.OwnerTerm)
	}
	if g.Owner && g.GrantedBy == bus.SSOActor {
		notes = append(notes, "through a group")
	}
	if g.Home {
		notes = append(notes, "home")
	}
	if g.Delegated {
		notes = append(notes, "delegated")
	}
	if g.Default && !g.Home { // a home is always the default
		notes = append(notes, "default")
	}
	if g.IsSubscribeOnlyWithQueueGroups() {
		notes = append(notes, "with queue groups")
	}

	hasPatterns := g.Mode == bus.AccountPatterns && !g.IsSubscribeOnly()
	if hasPatterns && !a.IsPretty() { // a pipe has no width limit, so the patterns stay on the user's line
		notes = append(notes, g.String())
	}
	if g.Afterwards != nil { // last, because all that follows "then" describes the later grant
		notes = append(notes, "then "+g.Afterwards.String())
	}
	return notes
}

// showAccountPatterns prints the subject patterns in grants, with the users that have them and what they allow. It
// prints each set of patterns once, because all hosts of a fleet have the same set.
func showAccountPatterns(a *cmdutil.App, grants []bus.GrantInfo) error {
	var patternSets []string
	usersBySet := map[string][]string{}
	rightsBySet := map[string]bus.AccountRights{}
	for _, g := range grants {
		if g.Mode != bus.AccountPatterns || g.IsSubscribeOnly() {
			continue
		}
		patternSet := g.String()
		if usersBySet[patternSet] == nil {
			patternSets = append(patternSets, patternSet)
			rightsBySet[patternSet] = g.AccountRights
		}
		usersBySet[patternSet] = append(usersBySet[patternSet], string(g.Handle))
	}

	for _, patternSet := range patternSets {
		if err := a.PrintWrapped("Patterns of %s: %s", strings.Join(usersBySet[patternSet], ", "), patternSet); err != nil {
			return err
		}
		if err := a.PrintFields(permissionFields(rightsBySet[patternSet])); err != nil {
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
		return table.Row{s.Name, storage, replicas, s.Messages, wording.FormatSize(int64(s.Bytes)), s.Consumers}
	})
}
