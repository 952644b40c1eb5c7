package accesscmd

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/internal/wording"
)

// fleetRetry is the --retry of the join command that is printed for a reusable invite.
const fleetRetry = 10 * time.Minute

// reuseFlags holds the flags of invite create that make an invite reusable.
type reuseFlags struct {
	uses                       int
	handles                    string
	reclaimAfter, expireAbsent time.Duration
}

func (r *reuseFlags) flags() []cli.Flag {
	return []cli.Flag{
		&cli.StringFlag{Name: "uses", Usage: "make the invite reusable by up to `N` hosts", Action: cmdutil.ParseInto(&r.uses, parseUses)},
		&cli.StringFlag{
			Name: "handles", Usage: "with --uses: `PATTERN` that the hosts' usernames must match, such as 'web-*'",
			Destination: &r.handles,
		},
		&cli.StringFlag{
			Name: "reclaim-after", Action: cmdutil.ParseInto(&r.reclaimAfter, bus.ParseSeconds),
			Usage: "with --uses: let a rebuilt host take over a username that has been offline for `DURATION`; default: never",
		},
		&cli.StringFlag{
			Name: "expire-absent", Action: cmdutil.ParseInto(&r.expireAbsent, bus.ParseSeconds),
			Usage: "with --uses: expire a host's access after it has been offline for `DURATION`; default: never",
		},
	}
}

func parseUses(s string) (int, error) {
	n, err := strconv.Atoi(s)
	if err != nil || n < 1 || n > bus.MaxInviteUses {
		return 0, bus.E(bus.Invalid, "a reusable invite must have 1 to %d uses, not %s", bus.MaxInviteUses, wording.Quote(s))
	}
	return n, nil
}

// settings returns the settings of a reusable invite, or nil if none of the flags was given.
func (r *reuseFlags) settings() (*bus.InviteReuse, error) {
	switch {
	case *r == reuseFlags{}:
		return nil, nil
	case r.uses == 0:
		return nil, clierr.Usagef("--handles, --reclaim-after and --expire-absent are for a reusable invite: add --uses N")
	case r.handles == "":
		return nil, clierr.Usagef("a reusable invite needs a pattern for its hosts' usernames: add --handles 'web-*'")
	}
	return &bus.InviteReuse{
		MaxUses: r.uses, Handles: r.handles,
		ReclaimAfter: int64(r.reclaimAfter / time.Second), ExpireAbsent: int64(r.expireAbsent / time.Second),
	}, nil
}

// invitedAccountFlags holds the flags of invite create that grant application accounts.
type invitedAccountFlags struct {
	accounts        []bus.AppAccount
	isDefault       bool
	permissionFlags permissionFlagSet
}

func (f *invitedAccountFlags) flags() []cli.Flag {
	return append([]cli.Flag{
		&cli.StringSliceFlag{
			Name: "account", Usage: "give the new user access to the application `ACCOUNT` (repeat)",
			Action: cmdutil.ParseIntoList(&f.accounts, bus.ParseAppAccount),
		},
		&cli.BoolFlag{
			Name: "default", Usage: "use the account when the user logs in with only an nkey; requires exactly one --account and no rooms",
			Destination: &f.isDefault,
		},
	}, f.permissionFlags.flags()...)
}

// addTo adds the accounts in the flags to an invite. Each gets the permissions in the flags, or full access by default.
func (f *invitedAccountFlags) addTo(invite *bus.NewInvite) error {
	permissions, err := f.permissionFlags.permissions()
	switch {
	case err != nil:
		return err
	case len(f.accounts) == 0 && permissions != nil:
		return clierr.Usagef("the permission flags only apply to application accounts: add --account ACCOUNT")
	case f.isDefault && len(f.accounts) != 1:
		return clierr.Usagef("--default needs exactly one --account")
	case f.isDefault:
		invite.DefaultAccount = f.accounts[0]
	}

	if permissions == nil {
		permissions = &bus.AccountRights{Mode: bus.AccountFull}
	}
	for _, account := range f.accounts {
		invite.Accounts = append(invite.Accounts, bus.AccountAccess{Account: account, AccountRights: *permissions})
	}
	return nil
}

// limitInvitedRooms applies the topic limits, which may be nil, to every room of an invite.
func limitInvitedRooms(rooms []bus.InvitedRoom, topics *bus.TopicPermissions) error {
	if topics == nil {
		return nil
	}
	if len(rooms) == 0 {
		return clierr.Usagef("--subscribe and --publish only apply to rooms: add --room ROOM")
	}

	// Give the publish patterns only to the rooms where the user may publish. If there is no such room, the patterns
	// are a mistake, so leave them on every room, where validation will reject them.
	hasWriter := slices.ContainsFunc(rooms, func(r bus.InvitedRoom) bool { return r.Role.MayPublish() })
	for n, r := range rooms {
		rooms[n].Topics = topics
		if hasWriter && !r.Role.MayPublish() {
			rooms[n].Topics = &bus.TopicPermissions{Subscribe: topics.Subscribe, Publish: []string{}}
		}
	}
	return nil
}

// inviteStatus returns the status to display for an invite. An invite whose stored status is open may be expired,
// invalidated or used up.
func inviteStatus(a *cmdutil.App, i bus.InviteInfo) string {
	switch {
	case i.Status != bus.InviteOpen:
		return string(i.Status)
	case !cmdutil.ClusterNow(a).Before(i.ExpiresAt):
		return cmdutil.StatusExpired
	case i.Dead != "": // Dead says why, such as that the invite's admin was revoked
		return "invalidated: " + i.Dead
	case isUsedUp(i):
		return statusUsedUp
	}
	return string(i.Status)
}

const statusUsedUp = "used up"

func isUsedUp(i bus.InviteInfo) bool { return i.Reusable != nil && i.Uses >= i.Reusable.MaxUses }

func formatUses(i bus.InviteInfo) string { return fmt.Sprintf("%d of %d", i.Uses, i.Reusable.MaxUses) }

func inviteShowCommand(a *cmdutil.App) *cli.Command {
	var id string
	return &cli.Command{
		Name: "show", ArgsUsage: "ID", Usage: "show an invite, and who joined with it",
		Description: "Shows what access an invite gives and who has used it. To find its ID, run `unibusctl invite list`.\n\n" +
			"   unibusctl invite show 9f86d081884c7d65",
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&id, parseInviteID)),
		Action: func(c *cli.Context) error { return runInviteShow(c.Context, a, id) },
	}
}

func findInvite(ctx context.Context, b cmdutil.Backend, c caller, id string) (bus.InviteInfo, error) {
	invites, err := listInvites(ctx, b, c)
	if n := slices.IndexFunc(invites, func(i bus.InviteInfo) bool { return i.ID == id }); n >= 0 {
		return invites[n], nil
	}
	if err != nil {
		return bus.InviteInfo{}, err
	}
	return bus.InviteInfo{}, bus.E(bus.NotFound, "there is no invite %s", id).WithHint("unibusctl invite list")
}

// runInviteShow prints an invite, and the users who joined with it.
func runInviteShow(ctx context.Context, a *cmdutil.App, id string) error {
	var invite bus.InviteInfo
	allUsers, err := cmdutil.QueryBackend(ctx, a, func(ctx context.Context, b cmdutil.Backend) ([]bus.UserInfo, error) {
		c, err := readCaller(ctx, a, b)
		if err != nil {
			return nil, err
		}
		if invite, err = findInvite(ctx, b, c, id); err != nil {
			return nil, err
		}
		if c.seesOnlyOwnAccounts() {
			return readUsersOfHomeInvite(ctx, b, invite)
		}
		return readUsersOfInvite(ctx, b, invite)
	})
	if err != nil {
		return err
	}

	// Find the users who joined with the invite. A host's record names the reusable invite that it used, whereas a
	// personal invite names its one user.
	users := []bus.UserInfo{}
	usernames := map[string]string{}
	for _, u := range allUsers {
		usernames[u.NKey] = string(u.Handle)
		if u.Invite == id || (invite.UsedBy != nil && u.SignPub == *invite.UsedBy) {
			users = append(users, u)
		}
	}
	slices.SortFunc(users, func(x, y bus.UserInfo) int {
		return cmp.Or(cmp.Compare(x.Handle, y.Handle), x.CreatedAt.Compare(y.CreatedAt))
	})

	if a.JSON {
		return a.Print(map[string]any{"invite": invite, "users": users}, nil)
	}
	if err := a.PrintFields(inviteFields(a, invite, usernames)); err != nil || len(users) == 0 {
		return err
	}
	if err := a.Printf(""); err != nil { // a blank line before the table
		return err
	}
	return showUsers(a, users)
}

// readUsersOfInvite returns the users who created an invite or took it over, and those who have joined with it.
func readUsersOfInvite(ctx context.Context, b cmdutil.Backend, invite bus.InviteInfo) ([]bus.UserInfo, error) {
	keys := cmdutil.UserKeysAmong([]string{invite.CreatedBy, invite.TakenOverFrom})
	if invite.UsedBy != nil {
		keys = append(keys, *invite.UsedBy)
	}
	users, err := b.UsersByKey(ctx, keys)
	if err != nil || invite.Reusable == nil {
		return users, err
	}
	hosts, err := b.AllUsers(ctx, bus.UserQuery{Invite: invite.ID})
	return append(users, hosts...), err
}

// inviteFields returns the lines that "invite show" prints about an invite. usernames maps nkeys to usernames.
func inviteFields(a *cmdutil.App, invite bus.InviteInfo, usernames map[string]string) (fields cmdutil.FieldList) {
	// addAbsenceLimit adds a line about what happens once a host has been offline for that long. 0 means never.
	addAbsenceLimit := func(name string, seconds int64) {
		if seconds != 0 {
			fields.Add(name, "after an absence of "+wording.FormatDuration(time.Duration(seconds)*time.Second))
		}
	}

	fields.Add("Invite", invite.ID)
	fields.Add("Status", inviteStatus(a, invite))
	fields.Add("For", cmdutil.DescribeInvite(invite))
	if invite.Reusable != nil {
		fields.Add("Uses", formatUses(invite))
		addAbsenceLimit("Reclaim", invite.Reusable.ReclaimAfter)
		addAbsenceLimit("Hosts expire", invite.Reusable.ExpireAbsent)
	}

	for _, r := range invite.Rooms {
		room := fmt.Sprintf("%s (%s)", r.Room, r.Role)
		if r.Topics != nil {
			room += ": " + r.Topics.String()
		}
		fields.Add("Room", room)
	}
	for _, granted := range invite.Accounts {
		g := bus.GrantInfo{AccountAccess: granted, Default: granted.Account == invite.DefaultAccount}
		if a.IsPretty() {
			addGrantFields(&fields, g)
		} else {
			fields.Add("Account", string(g.Account)+": "+describeGrant(g))
		}
	}

	admin := cmp.Or(usernames[invite.CreatedBy], invite.CreatedBy)
	if invite.TakenOverFrom != "" {
		admin += ", who took it over from " + cmp.Or(usernames[invite.TakenOverFrom], invite.TakenOverFrom)
	}
	if invite.Home != "" {
		fields.Add("Home", invite.Home)
		fields.Add("Created by", admin)
	} else {
		fields.Add("Admin", admin)
	}
	fields.Add("Expires", wording.FormatTime(&invite.ExpiresAt))
	return fields
}

func inviteRenewCommand(a *cmdutil.App) *cli.Command {
	var id string
	var r bus.InviteRenewal
	return &cli.Command{
		Name: "renew", ArgsUsage: "ID", Usage: "replace a reusable invite's token, even after it has expired",
		Description: "Use this command when a reusable invite has leaked or is no longer valid. The old token stops working, and you " +
			"become the admin responsible for the invite.\n\n" +
			"The invite keeps its rooms and its list of hosts. A rebuilt host can therefore reclaim its username, which it " +
			"couldn't do with a new invite.\n\n" +
			"   unibusctl invite renew 9f86d081884c7d65 --expires 90d --yes",
		Flags: []cli.Flag{
			&cli.StringFlag{
				Name: "expires", Value: "24h", Usage: "`DURATION` for which the new token is valid, 1m to 365d",
				Action: cmdutil.ParseInto(&r.TTL, bus.ParseSeconds),
			},
			&cli.StringFlag{
				Name: "uses", Usage: "allow `N` hosts in total, including those that have already joined; default: unchanged",
				Action: cmdutil.ParseInto(&r.MaxUses, parseUses),
			},
		},
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&id, parseInviteID)),
		Action: func(c *cli.Context) error { return runInviteRenew(c.Context, a, id, r) },
	}
}

// runInviteRenew asks for confirmation, replaces a reusable invite's token, and prints the new join command.
func runInviteRenew(ctx context.Context, a *cmdutil.App, id string, renewal bus.InviteRenewal) error {
	if renewal.TTL < bus.MinInviteTTL || renewal.TTL > bus.MaxReusableInviteTTL {
		return clierr.Usagef("a reusable invite must be valid for 1m to 365d (one minute to one year)")
	}

	caPin, err := cmdutil.CAPin(ctx, a)
	if err != nil {
		return err
	}
	if err := a.Confirm(fmt.Sprintf("replace the token of invite %s?", id)); err != nil {
		return err
	}

	// The text is the hint that is shown if an interrupt leaves the outcome unknown.
	return a.RunWithInterruptGrace(ctx, "run the command again, because the old token may already have stopped working",
		func(ctx context.Context, b cmdutil.Backend) error {
			renewed, err := b.RenewInvite(ctx, id, renewal)
			if err != nil {
				return err
			}

			if isUsedUp(renewed.InviteInfo) {
				a.Infof("WARNING: the invite is used up (%s), so it only works for hosts that joined before and have been reinstalled. To "+
					"allow new hosts, raise --uses",
					formatUses(renewed.InviteInfo))
			}
			if !a.JSON {
				a.Infof("Renewed invite %s for %s, valid until %s. Each host runs:", id, cmdutil.DescribeHosts(*renewed.Reusable),
					wording.FormatTime(&renewed.ExpiresAt))
			}
			return printJoinCommand(ctx, a, b, renewed, caPin)
		})
}

func inviteTakeOverCommand(a *cmdutil.App) *cli.Command {
	var id string
	return &cli.Command{
		Name: "take-over", ArgsUsage: "ID", Usage: "keep a reusable invite valid when its creator leaves",
		Description: "An invite stops working when the admin responsible for it is revoked, suspended or demoted, or gets a new key. " +
			"Run this command beforehand to make yourself that admin.\n\n" +
			"The invite's token doesn't change, so anyone who knows it can still use it. To replace the token, run " +
			"`unibusctl invite renew`.\n\n" +
			"   unibusctl invite take-over 9f86d081884c7d65",
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&id, parseInviteID)),
		Action: func(c *cli.Context) error { return runInviteTakeOver(c.Context, a, id) },
	}
}

// runInviteTakeOver makes the caller the admin who is responsible for a reusable invite.
func runInviteTakeOver(ctx context.Context, a *cmdutil.App, id string) error {
	// The text is the hint that is shown if an interrupt leaves the outcome unknown.
	return a.RunWithInterruptGrace(ctx, bus.Command("unibusctl invite show %s shows the result",
		id), func(ctx context.Context, b cmdutil.Backend) error {
		info, already, err := b.TakeOverInvite(ctx, id)
		if err != nil {
			return err
		}

		what := "took over invite " + id
		if already {
			what = fmt.Sprintf("already_so: invite %s is yours", id)
		}
		return a.PrintResult(map[string]any{"what": what, "already": already, "invite": info}, "%s", cmdutil.FormatWhat(a, what))
	})
}

// runInviteRevokeUsers asks for confirmation, and then withdraws an invite and revokes the users who joined with it.
func runInviteRevokeUsers(ctx context.Context, a *cmdutil.App, id string) error {
	users := "all its users"

	// Look the invite up only for the prompt, so that with --yes the withdrawal doesn't depend on that request.
	if !a.Yes {
		invite, err := cmdutil.QueryBackend(ctx, a, func(ctx context.Context, b cmdutil.Backend) (bus.InviteInfo, error) {
			c, err := readCaller(ctx, a, b)
			if err != nil {
				return bus.InviteInfo{}, err
			}
			return findInvite(ctx, b, c, id)
		})
		if err != nil {
			return err
		}
		if invite.Reusable != nil {
			users = fmt.Sprintf("all its users (%d, %s)", invite.Uses, invite.Reusable.Handles)
		}
	}

	return a.PromptAndMakeChange(ctx, fmt.Sprintf("withdraw invite %s and revoke %s permanently?", id, users),
		func(ctx context.Context, b cmdutil.Backend) (bus.Change, error) { return b.RevokeInviteUsers(ctx, id) })
}
