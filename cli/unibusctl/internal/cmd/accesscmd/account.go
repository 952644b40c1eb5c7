package accesscmd

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/join"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/wording"
)

// AccountCommand returns the "account" command. inventoryCommands are its subcommands that change the inventory.
func AccountCommand(a *cmdutil.App, inventoryCommands []*cli.Command) *cli.Command {
	return &cli.Command{
		Name: "account", Usage: "manage NATS accounts for your applications",
		Description: "An application account is an ordinary NATS account with its own subjects and streams. An operator adds the " +
			"account to the cluster, then admins or the account's owners give users access to it. For a walkthrough, run " +
			"`unibusctl help accounts`.",
		Subcommands: slices.Concat(
			[]*cli.Command{accountListCommand(a), accountShowCommand(a)},
			inventoryCommands,
			[]*cli.Command{accountGrantCommand(a), accountRevokeCommand(a), accountContextCommand(a)},
		),
	}
}

// permissionFlagSet holds the flags that say what a user may do in an application account.
type permissionFlagSet struct {
	full, subscribeOnly bool
	publish, subscribe  bus.SubjectPatterns
	presets             []bus.Preset
	responses           bus.Responses
	privateInbox        bool
	readOnly            bool
}

func (f *permissionFlagSet) flags() []cli.Flag {
	patternFlag := func(name, usage string, dest *[]string) cli.Flag {
		return &cli.StringSliceFlag{Name: name, Usage: usage + " (repeat)", Action: cmdutil.ParseIntoList(dest, cmdutil.ParseString)}
	}

	return []cli.Flag{
		&cli.BoolFlag{Name: "full", Usage: "allow everything that the other flags don't restrict, and drop earlier restrictions", Destination: &f.full},
		&cli.BoolFlag{
			Name: "read-only", Usage: "allow only inspecting streams and getting stored messages; implies --private-inbox",
			Destination: &f.readOnly,
		},
		&cli.BoolFlag{
			Name: "subscribe-only", Usage: "allow subscribing only, which rules out requests, JetStream and queue groups",
			Destination: &f.subscribeOnly,
		},
		&cli.StringSliceFlag{
			Name: "preset", Usage: "allow only what the task `KIND:TARGET` needs, such as read-bucket:carts (repeat)",
			Action: cmdutil.ParseIntoList(&f.presets, bus.ParsePreset),
		},
		&cli.BoolFlag{
			Name: "private-inbox", Usage: "receive replies only under _INBOX.<username>, as new grants with presets do; clients must set this prefix",
			Destination: &f.privateInbox,
		},
		&cli.StringFlag{
			Name: "allow-responses", Usage: "allow replies to any reply subject, up to `COUNT/TIME` per request (1/2m is one reply within 2 minutes)",
			Action: cmdutil.ParseInto(&f.responses, bus.ParseResponses),
		},
		patternFlag("allow-publish", "allow publishing only to subjects that match `PATTERN`", &f.publish.Allow),
		patternFlag("deny-publish", "deny publishing to subjects that match `PATTERN`", &f.publish.Deny),
		patternFlag("allow-subscribe", "allow subscribing only to `PATTERN`; use 'PATTERN QUEUE' to require a queue group", &f.subscribe.Allow),
		patternFlag("deny-subscribe", "deny subscribing to subjects that match `PATTERN`", &f.subscribe.Deny),
	}
}

// commandLine returns the flags that were given, each after a space, for use in a suggested command.
func (f *permissionFlagSet) commandLine() (line string) {
	addSwitch := func(name string, isSet bool) {
		if isSet {
			line += " --" + name
		}
	}
	addValues := func(name string, values ...string) {
		for _, value := range values {
			line += " --" + name + bus.Command(" %s", value)
		}
	}

	addSwitch("full", f.full)
	addSwitch("read-only", f.readOnly)
	addSwitch("subscribe-only", f.subscribeOnly)
	addSwitch("private-inbox", f.privateInbox)
	for _, preset := range f.presets {
		addValues("preset", string(preset))
	}
	if !f.responses.IsZero() {
		addValues("allow-responses", f.responses.Text())
	}

	addValues("allow-publish", f.publish.Allow...)
	addValues("deny-publish", f.publish.Deny...)
	addValues("allow-subscribe", f.subscribe.Allow...)
	addValues("deny-subscribe", f.subscribe.Deny...)
	return line
}

// permissions returns the account permissions that the command-line flags specify, or nil if no flag was given. The
// flags choose one of four kinds of access:
//   - Exactly what the detail flags allow: subject patterns, --preset, --allow-responses and --private-inbox.
//   - --read-only, to which the detail flags can add.
//   - --subscribe-only, to which they can only add or deny queue groups.
//   - --full alone. With any of the others, --full names whatever they leave open.
func (f *permissionFlagSet) permissions() (*bus.AccountRights, error) {
	fromDetailFlags := bus.AccountRights{Mode: bus.AccountPatterns, Publish: f.publish, Subscribe: f.subscribe, Presets: f.presets, Responses: f.responses}
	if f.privateInbox {
		fromDetailFlags.Inbox = bus.PrivateInbox
	}

	hasDetailFlags := !f.publish.IsZero() || !f.subscribe.IsZero() || fromDetailFlags.IsExtended() // IsExtended covers presets, responses and a private inbox
	switch {
	case f.readOnly:
		return f.readOnlyPermissions(fromDetailFlags)
	case f.subscribeOnly:
		permissions, err := bus.SubscribeOnlyRightsWith(fromDetailFlags)
		if err != nil {
			return nil, clierr.Usagef("--subscribe-only can't be combined with other permission flags, except --allow-subscribe '> >' or " +
				"--deny-subscribe '> >' for queue groups: remove other subject patterns, --preset, --allow-responses or --private-inbox")
		}
		return &permissions, nil
	case hasDetailFlags && f.full:
		return new(fromDetailFlags.WithExplicitAllowAll()), fromDetailFlags.Validate()
	case hasDetailFlags:
		return &fromDetailFlags, fromDetailFlags.Validate()
	case f.full:
		return &bus.AccountRights{Mode: bus.AccountFull}, nil
	}
	return nil, nil
}

// readOnlyPermissions returns the permissions of --read-only, combined with extra from the other flags.
func (f *permissionFlagSet) readOnlyPermissions(extra bus.AccountRights) (*bus.AccountRights, error) {
	if f.subscribeOnly {
		return nil, clierr.Usagef("--read-only can't be combined with --subscribe-only. To let a read-only user subscribe " +
			"to live messages, add --allow-subscribe PATTERN")
	}
	permissions, err := bus.ReadOnlyRightsWith(extra)
	if invalid, ok := errors.AsType[*bus.Error](err); ok {
		return nil, &clierr.UsageError{Problem: invalid.Error(), Next: invalid.Hint}
	}
	return &permissions, err
}

// grantChange returns what the flags do to an existing grant. Most flags amend it, but --full, --read-only and
// --subscribe-only replace it. Otherwise, a read-only user could still publish as before.
func (f *permissionFlagSet) grantChange() (bus.GrantChange, error) {
	permissions, err := f.permissions()
	if err == nil && f.full {
		return record.GrantExactly(*permissions), nil
	}
	return record.ChangeRights(permissions, f.readOnly || f.subscribeOnly), err
}

type accountGrantOptions struct {
	account     bus.AppAccount
	user        string
	change      bus.GrantChange
	permissions permissionFlagSet
	expires     *cmdutil.Deadline
	owner       bool
	dryRun      bool
}

// accountGrantCommand returns the "account grant" command.
func accountGrantCommand(a *cmdutil.App) *cli.Command {
	var o accountGrantOptions
	return &cli.Command{
		Name: "grant", ArgsUsage: "ACCOUNT USER", Usage: "give a user access to an account, or change their permissions",
		Description: "Lets USER connect to an application account. Without flags, a new grant allows every subject and never expires. If " +
			"the user already has a grant, only the settings you specify change.\n\n" +
			"If the user would gain access that your flags don't name, the command changes nothing, and shows the flags for what " +
			"you may have meant. To see the user's access before and after without changing it, add --dry-run.\n\n" +
			"To let someone inspect streams and get stored messages, use --read-only, which replaces their earlier permissions. " +
			"If those didn't let them read every stream, also add --full. " +
			"They can't create consumers, so `nats stream view` won't work. To list or watch a bucket's keys, they also need " +
			"--preset read-bucket:BUCKET, and for live messages, --allow-subscribe. Read-only access protects against " +
			"mistakes: give an untrusted reader a separate account.\n\n" +
			"To restrict subjects, use NATS subject patterns. The allow flags replace the existing allow lists, the deny " +
			"flags add to the deny lists, and --full clears all earlier patterns. Publishing and subscribing are restricted " +
			"separately, so for a new grant set both, or add --full to allow everything that you don't restrict. Patterns guard " +
			"against mistakes, but don't isolate the users of an account from each other.\n\n" +
			"To give a user more permissions temporarily, add --expires. When that time is up, the user's previous permissions " +
			"apply again.\n\n" +
			"To let a team lead manage the account's users, services and tokens, add --owner. To take that away again, use --full. " +
			"Owners can restrict or revoke a grant that an admin has made, but can widen or restore it only if the admin adds " +
			"--delegate. See `unibusctl help account-owners`.\n\n" +
			"When a user reaches --max-connections, new connections are closed and existing ones stay open.\n\n" +
			"If the user has access through a single sign-on group and you only narrow their permissions, the access stays tied to the " +
			"group and ends when they leave it. To give them more than the group does, add --expires, which can be never.\n\n" +
			"For common tasks, use --preset instead of writing patterns. The presets you specify replace any earlier ones:\n" +
			"  publish:SUBJECT         consume:STREAM/CONSUMER\n" +
			"  read-bucket:BUCKET      write-bucket:BUCKET\n" +
			"  read-objects:STORE      write-objects:STORE\n" +
			"  serve:NAME[/SUBJECT]    call:NAME[/SUBJECT]\n" +
			"  read-stream:STREAM      consume-shared:ACCOUNT/STREAM/CONSUMER\n\n" +
			"With presets, a new grant receives replies in a private inbox, whose prefix its clients must set. If they can't, add " +
			"--allow-subscribe '_INBOX.>', which lets them read all clients' replies. To let a subscribe-only user join queue " +
			"groups, add --allow-subscribe '> >'.\n\n" +
			"   unibusctl account grant shop alice\n" +
			"   unibusctl account grant shop carol --read-only\n" +
			"   unibusctl account grant shop ann --owner\n" +
			"   unibusctl account grant shop web --preset read-bucket:carts\n" +
			"   unibusctl account grant shop bob --subscribe-only --expires 8h\n" +
			"   unibusctl account grant shop web --default --full --deny-publish '$JS.API.STREAM.DELETE.>'",
		Flags: append(o.permissions.flags(),
			&cli.BoolFlag{Name: "owner", Usage: "give full access, and let the user manage who else has access; admins only", Destination: &o.owner},
			&cli.BoolFlag{Name: "delegate", Usage: "let the account's owners control this grant; admins only", Destination: &o.change.Delegate},
			&cli.StringFlag{
				Name: "expires", Usage: "when the grant expires: a `TIME`, a duration (8h, 30d) or never",
				Action: cmdutil.ParseIntoNew(&o.expires, a.ParseDeadlineOrNever),
			},
			&cli.StringFlag{
				Name: "max-connections", Usage: "allow the user `N|unlimited` connections to the account",
				Action: cmdutil.ParseIntoNew(&o.change.MaxConnections, parseConnectionLimit),
			},
			&cli.BoolFlag{
				Name: "default", Usage: "use this account when the user logs in with only an nkey; the user can't be in any rooms",
				Destination: &o.change.Default,
			},
			&cli.BoolFlag{
				Name: "follow-groups", Usage: "clear the user's individual grant, limits or revocation, so that their single sign-on groups decide",
				Destination: &o.change.FollowGroups,
			},
			term.DryRunFlag(&o.dryRun),
		),
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&o.account, bus.ParseAppAccount), cmdutil.ParseInto(&o.user, cmdutil.ParseUserName)),
		Action: func(c *cli.Context) error {
			if err := o.applyFlags(c); err != nil {
				return err
			}
			if o.dryRun {
				return printGrantPlan(c.Context, a, o)
			}

			if err := o.confirm(c.Context, a); err != nil {
				return err
			}
			if err := runAccountGrant(c.Context, a, o); err != nil {
				return err
			}
			if o.owner {
				noteImports(c.Context, a, o.account)
			}
			reportInboxPrefixes(a, reportUserPermissions(c.Context, a, o.user, o.change.Rights, o.account)...)
			return nil
		},
	}
}

// applyFlags copies the permission flags into o.change, and rejects flags that can't be used.
func (o *accountGrantOptions) applyFlags(c *cli.Context) error {
	if c.IsSet("default") && !o.change.Default {
		return &clierr.UsageError{
			Problem: "this command can't clear a user's default account",
			Next:    bus.Command("unibusctl user set %s --no-default-account", o.user),
		}
	}

	flagChange, err := o.permissions.grantChange()
	if err != nil {
		return err
	}
	if o.owner {
		if flagChange.Rights != nil && flagChange.Rights.Mode != bus.AccountFull {
			return clierr.Usagef("an owner has full access to the account, so --owner can't be combined with flags that restrict permissions")
		}
		flagChange = record.GrantExactly(bus.OwnerRights())
	}
	o.change.Rights = flagChange.Rights
	o.change.Amend = flagChange.Amend
	o.change.Replace = flagChange.Replace

	// Any other field that is set came from another flag.
	hasOtherFlags := o.expires != nil || o.change != bus.GrantChange{FollowGroups: true}
	if o.change.FollowGroups && hasOtherFlags {
		return clierr.Usagef("--follow-groups can't be combined with other flags. Run the command with only --follow-groups, then " +
			"run it again to set any limits")
	}
	return nil
}

// parseConnectionLimit parses the value of --max-connections. It returns 0 for "unlimited".
func parseConnectionLimit(s string) (bus.ConnectionLimit, error) {
	if s == "unlimited" {
		return 0, nil
	}
	n, err := cmdutil.NumberParser("--max-connections", 1, bus.MaxConnectionLimit)(s)
	return bus.ConnectionLimit(n), err
}

func accountRevokeCommand(a *cmdutil.App) *cli.Command {
	var account bus.AppAccount
	var user string
	return &cli.Command{
		Name: "revoke", ArgsUsage: "ACCOUNT USER", Usage: "revoke a user's access to an account",
		Description: "Disconnects USER from the account and revokes their login tokens for it. They lose access even if one of their " +
			"single sign-on groups would grant it.\n\n" +
			"The command waits until every node has closed their connections to the account. You can safely run it again to " +
			"confirm this.\n\n" +
			"   unibusctl account revoke shop bob --yes",
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&account, bus.ParseAppAccount), cmdutil.ParseInto(&user, cmdutil.ParseUserName)),
		Action: func(c *cli.Context) error {
			previewAccountRevoke(c.Context, a, account, user)
			return a.PromptAndMakeChange(c.Context, fmt.Sprintf("revoke the access of user %s to account %s?", user, account),
				func(ctx context.Context, b cmdutil.Backend) (bus.Change, error) {
					return b.RevokeAccount(ctx, account, user)
				})
		},
	}
}

type accountContextOptions struct {
	account     bus.AppAccount
	name        string
	makeDefault bool
}

func accountContextCommand(a *cmdutil.App) *cli.Command {
	var o accountContextOptions
	return &cli.Command{
		Name: "context", ArgsUsage: "ACCOUNT", Usage: "set up the nats CLI to connect to an account",
		Description: "Creates a nats CLI context that connects to ACCOUNT as you. You must already have access to the account. The " +
			"context refers to your key file and contains no secret itself.\n\n" +
			"   unibusctl account context shop\n" +
			"   nats --context unibus-shop kv ls",
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "name", Usage: "`NAME` of the context; default unibus-<account>", Destination: &o.name},
			&cli.BoolFlag{Name: "select", Usage: "make this the default context of the nats CLI", Destination: &o.makeDefault},
		},
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&o.account, bus.ParseAppAccount)),
		Action: func(c *cli.Context) error { return runAccountContext(c.Context, a, o) },
	}
}

// runAccountContext writes a nats CLI context with which the caller connects to an application account. The caller must
// have a grant for the account.
func runAccountContext(ctx context.Context, a *cmdutil.App, o accountContextOptions) error {
	if a.Settings.CA == "" {
		return cmdutil.MissingCAError()
	}
	if err := cmdutil.RequireProfileFiles(a, "a context of the nats CLI"); err != nil {
		return err
	}

	me, err := cmdutil.QueryBackend(ctx, a,
		func(ctx context.Context, b cmdutil.Backend) (bus.UserDetail, error) { return b.Me(ctx) })
	if err != nil {
		return err
	}
	grant, ok := cmdutil.FindGrant(me.Grants, o.account)
	if !ok {
		noGrantErr := bus.E(bus.Forbidden, "user %s has no grant for account %s, and so can't connect to it", me.Handle, o.account)
		if me.Role == bus.Admin {
			return noGrantErr.WithHint("unibusctl account grant %s %s --read-only", o.account, me.Handle)
		}
		return noGrantErr.WithHint("ask an admin or an owner of the account to run: unibusctl account grant %s %s --read-only", o.account, me.Handle)
	}

	natsContext, label := join.NATSContext{URL: a.Settings.NATSURL, CA: a.Settings.CA, NKey: a.Settings.Identity}.ForAccount(&a.Console, me.Handle, grant)
	return writeNATSContext(a, natsContext, label, o.name, o.makeDefault)
}

// describeGrant describes a grant on one line: its permissions, connection limit, expiry and origin, and the grant that
// follows it.
func describeGrant(g bus.GrantInfo) string {
	text := g.String()
	if g.MaxConnections != 0 {
		text += ", " + g.MaxConnections.String()
	}
	if g.ExpiresAt != nil {
		text += ", until " + wording.FormatTime(g.ExpiresAt)
	}
	if g.GrantedBy == bus.SSOActor {
		text += ", through a group"
	}
	if g.Limited { // an admin has narrowed what the groups give
		text += ", limited"
	}
	if g.Delegated {
		text += ", delegated"
	}
	if g.Default { // the user's default account
		text += ", default"
	}
	if g.Afterwards != nil {
		text += "; then " + g.Afterwards.String()
	}
	return text
}

// describeAccountAccess returns a phrase such as "read-only access to account shop".
func describeAccountAccess(granted bus.AccountAccess) string {
	extent := string(granted.Mode)
	switch {
	case granted.Owner:
		return "ownership of account " + string(granted.Account)
	case granted.IsReadOnly():
		extent = "read-only"
	case granted.IsSubscribeOnly():
		extent = "subscribe-only"
	case granted.Mode == bus.AccountPatterns:
		extent = "restricted"
	}
	return fmt.Sprintf("%s access to account %s", extent, granted.Account)
}

// describeGroupLimit describes, on one line, a limit that an admin has put on what a user's single sign-on groups give
// them in an account.
func describeGroupLimit(l bus.GroupLimit) string {
	text := "revoked, whatever their groups give" // without Rights, the limit is a revocation
	if l.Rights != nil {
		text = "their groups give at most: " + l.Rights.String()
	}
	if l.MaxConnections != 0 {
		text += ", " + l.MaxConnections.String()
	}
	if l.From != nil {
		text += ", from " + wording.FormatTime(l.From)
	}
	if l.ExpiresAt != nil {
		text += ", until " + wording.FormatTime(l.ExpiresAt)
	}
	return text
}
