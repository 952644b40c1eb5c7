package accesscmd

import (
	"context"
	"fmt"
	"strings"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/wording"
)

// TokenCommand returns the "token" command.
func TokenCommand(a *cmdutil.App) *cli.Command {
	return &cli.Command{
		Name: "token", Usage: "manage login tokens for NATS applications",
		Description: "A login token lets a NATS client connect without an nkey. Each token belongs to one user, and gives access " +
			"either to one application account or to that user's rooms. Clients can send it as a token, as a password or in " +
			"the server URL.\n\n" +
			"For HTTP clients, see `unibusctl hook --help`.",
		Subcommands: []*cli.Command{tokenCreateCommand(a), tokenListCommand(a), tokenRotateCommand(a), tokenRevokeCommand(a)},
	}
}

type tokenCreateOptions struct {
	token    bus.NewLoginToken
	forRooms bool
	user     string
	expires  *cmdutil.Deadline
	out      string
	hasMQTT  bool
	dryRun   bool
	machine  machineAccess // its username is empty unless the MACHINE argument was given
}

// tokenCreateCommand returns the "token create" command.
func tokenCreateCommand(a *cmdutil.App) *cli.Command {
	var o tokenCreateOptions
	var permissions permissionFlagSet
	return &cli.Command{
		Name: "create", ArgsUsage: "[MACHINE]", Usage: "create a login token, and print it once",
		Description: "Creates a token that a NATS client can use to log in.\n\n" +
			"To connect an application, give a username for it as MACHINE. You must be an admin, or an owner of the account. " +
			"An owner's services are named after the account, like shop-mailer. If that machine user doesn't exist, " +
			"it is created with full access to the account, unless you restrict it with the permission flags. The command also shows " +
			"the URL and CA that the application needs. If the user exists, its permissions never change, and any permission flags " +
			"must match them.\n\nA machine user that is added this way has its key disabled, so it can't " +
			"log in with an nkey or use the HTTP API.\n\nTo create a token for yourself, omit MACHINE.\n\n" +
			"Tokens expire after 90 days by default and aren't renewed automatically. Use --expires never for a service that must stay " +
			"connected.\n\nTo replace a token, use `unibusctl token rotate`.\n\n" +
			"   unibusctl token create billing --account shop --expires never\n   unibusctl token create --account shop --name laptop\n" +
			"   unibusctl token create store7 --account shop --leaf --expires never --out store7\n" +
			"   unibusctl token create --account shop --user minio --expires 365d --out minio.token",
		Flags: append([]cli.Flag{
			&cli.StringFlag{
				Name: "account", Usage: "application `ACCOUNT` that the token connects to",
				Action: cmdutil.ParseInto(&o.token.Account, bus.ParseAppAccount),
			},
			&cli.BoolFlag{Name: "rooms", Usage: "connect to the user's unencrypted rooms instead of an account", Destination: &o.forRooms},
			&cli.StringFlag{
				Name: "user", Usage: "create the token for this existing machine `USER`; default: yourself",
				Action: cmdutil.ParseInto(&o.user, cmdutil.ParseUserName),
			},
			&cli.StringFlag{Name: "name", Usage: "descriptive `NAME` for the token, such as laptop", Destination: &o.token.Name},
			&cli.StringFlag{
				Name: "expires", Usage: "`TIME` or duration after which it expires, or never; default: 90d",
				Action: cmdutil.ParseIntoNew(&o.expires, a.ParseDeadlineOrNever),
			},
			&cli.StringFlag{Name: "out", TakesFile: true, Usage: "write the token to a new `FILE` instead of printing it", Destination: &o.out},
			&cli.BoolFlag{
				Name: "leaf", Usage: "create a token for a leaf node, and write its configuration to the new directory given by --out",
				Destination: &o.token.Leaf,
			},
			&cli.BoolFlag{Name: "mqtt", Usage: "with --leaf: also enable MQTT on the leaf node", Destination: &o.hasMQTT},
			term.DryRunFlag(&o.dryRun),
		}, permissions.flags()...),
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&o.machine.username, bus.ParseHandle)),
		Action: func(c *cli.Context) error {
			var err error
			o.machine.permissionFlags = permissions.commandLine()
			if o.machine.change, err = permissions.grantChange(); err != nil {
				return err
			}

			if err := o.completeAndCheck(a); err != nil {
				return err
			}
			if o.dryRun {
				return a.ReadBackend(c.Context, func(ctx context.Context, b cmdutil.Backend) error { return printTokenPlan(ctx, a, b, o) })
			}

			if err := confirmSimilarMachine(c.Context, a, o.token.Account, o.machine.username); err != nil {
				return err
			}
			if o.isLeaf() {
				return runLeafTokenCreate(c.Context, a, o)
			}
			if err := runTokenCreate(c.Context, a, o); err != nil {
				return err
			}
			if o.machine.username != "" {
				printConnectionSettings(a)
				reportUserPermissions(c.Context, a, o.user, o.machine.change.Rights, o.token.Account)
			}
			return nil
		},
	}
}

// completeAndCheck rejects invalid combinations of flags, and makes the MACHINE argument the token's user.
func (o *tokenCreateOptions) completeAndCheck(a *cmdutil.App) error {
	hasMachine := o.machine.username != ""
	switch {
	case hasMachine && (o.user != "" || o.forRooms):
		return clierr.Usagef("the MACHINE argument can't be combined with --user or --rooms. To create a token that lets a machine " +
			"user access rooms, use --rooms --user MACHINE")
	case !hasMachine && o.machine.change.Rights != nil:
		return clierr.Usagef("the permission flags only apply when you create a new MACHINE user along with the token. A token for an " +
			"existing user always has that user's permissions")
	case o.forRooms == (o.token.Account != ""): // both or neither
		return clierr.Usagef("a login token needs either --account ACCOUNT or --rooms")
	case o.user == "" && !hasMachine && a.Settings.Direct:
		return clierr.Usagef("with --direct, you must specify the machine user: add --user USER")
	}

	if hasMachine {
		o.user = string(o.machine.username)
		o.machine.accounts = []bus.AppAccount{o.token.Account}
	}
	if o.isLeaf() {
		return o.checkLeafUsage()
	}
	return nil
}

// isLeaf reports whether the flags ask for a leaf node's token.
func (o *tokenCreateOptions) isLeaf() bool { return o.token.Leaf || o.hasMQTT }

// runTokenCreate creates a login token, and prints it or writes it to a new file. It first adds the machine user in o,
// if there is one and it doesn't exist. A token that can't be delivered is revoked again.
func runTokenCreate(ctx context.Context, a *cmdutil.App, o tokenCreateOptions) error {
	if err := o.token.Validate(); err != nil {
		return err
	}
	toFile := o.out != "" && o.out != "-"
	if toFile && localfile.Exists(o.out) {
		return bus.E(bus.Conflict, "file %s already exists, and won't be overwritten because it may hold another token", o.out).
			WithHint("choose another path for --out, or move the existing one out of the way")
	}

	return a.RunWithInterruptGrace(ctx, "unibusctl token list shows whether the token was created",
		func(ctx context.Context, b cmdutil.Backend) error {
			if o.machine.username != "" {
				if err := addTokenMachine(ctx, a, b, o.machine); err != nil {
					return err
				}
			}
			created, err := createToken(ctx, a, b, o)
			if err != nil {
				return err
			}
			if err := deliverToken(a, created, o.out, toFile); err != nil {
				return withdrawLostToken(ctx, b, created.ID, err)
			}
			return nil
		})
}

// createToken asks the cluster for a login token for o.user, or for the caller if o.user is empty.
func createToken(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, o tokenCreateOptions) (created bus.LoginTokenCreated, err error) {
	if o.user == "" {
		me, err := b.Me(ctx)
		if err != nil {
			return created, err
		}
		o.user = me.NKey
	}

	if o.expires != nil {
		if o.token.TTL, err = o.expires.Remaining(ctx, a, b); err != nil {
			return created, err
		}
		o.token.Permanent = o.token.TTL == 0 // --expires never
	}

	created, err = b.CreateLoginToken(ctx, o.user, o.token)
	if err == nil && created.InboxPrefix == "" && created.Account != "" { // a node of the previous release omits the prefix
		created.InboxPrefix = lookUpInboxPrefix(ctx, b, o.user, created.Account)
	}
	return created, err
}

// deliverToken writes a new token's secret to file if toFile is set, and otherwise to stdout, which gets nothing else.
func deliverToken(a *cmdutil.App, created bus.LoginTokenCreated, file string, toFile bool) error {
	if !toFile {
		return printNewToken(a, created)
	}
	if err := saveToken(file, created.Token); err != nil {
		return err
	}
	return reportSavedToken(a, created, file)
}

// saveToken writes a token's secret to a new file.
func saveToken(file, secret string) error {
	return localfile.Create(file, []byte(secret+"\n"), 0o600) // without the line feed, a shell's read of the file would fail
}

// printNewToken prints a new token's secret, with notes on the token and the settings that its client needs.
func printNewToken(a *cmdutil.App, created bus.LoginTokenCreated) error {
	if a.JSON {
		return a.Print(map[string]any{"token": created}, nil)
	}
	a.Infof("%s. It is shown only now:", describeNewToken(created))
	err := a.Printf("%s", created.Token)
	printInboxSetting(a, created.InboxPrefix)
	return err
}

// reportSavedToken describes a new token whose secret has been saved in file, and the settings that its client needs.
func reportSavedToken(a *cmdutil.App, created bus.LoginTokenCreated, file string) error {
	if a.JSON {
		return a.Print(map[string]any{"token": created.LoginTokenInfo, "file": file}, nil)
	}
	a.Infof("%s. It was saved in file %s.", describeNewToken(created), file)
	printInboxSetting(a, created.InboxPrefix)
	return nil
}

func describeNewToken(created bus.LoginTokenCreated) string {
	return fmt.Sprintf("Created token %s of %s for %s, %s", created.ID, created.Handle, tokenTarget(created.LoginTokenInfo),
		describeTokenExpiry(created.LoginTokenInfo))
}

// withdrawLostToken revokes a token whose secret could not be delivered, and returns the error for that.
func withdrawLostToken(ctx context.Context, b cmdutil.Backend, id string, cause error) error {
	if _, err := b.RevokeLoginToken(ctx, id); err != nil {
		return bus.E(bus.Invalid, "the token was created, but its secret is lost because it couldn't be written: %w",
			cause).WithHint("unibusctl token revoke %s", id)
	}
	return bus.E(bus.Invalid, "the new token cannot be written, so it has been revoked: %w", cause)
}

func tokenTarget(t bus.LoginTokenInfo) string {
	if t.Account == "" {
		return "the rooms"
	}
	return "account " + string(t.Account)
}

func describeTokenExpiry(t bus.LoginTokenInfo) string {
	switch {
	case t.EndsAt != nil:
		return fmt.Sprintf("until %s, when its %s expires", wording.FormatTime(t.EndsAt), t.EndsWith)
	case t.ExpiresAt == nil:
		return "without an expiry"
	}
	return "until " + wording.FormatTime(t.ExpiresAt)
}

// describeTokenEnd says why a token has ended. It rewords the reasons whose names could suggest that the token still
// works, or will work again.
func describeTokenEnd(end bus.TokenEnd) string {
	switch end {
	case bus.TokenRestored:
		return "ended by restore"
	case bus.TokenInterrupted: // its user was suspended, revoked or expired, or got a new key
		return "ended with access"
	}
	return string(end)
}

func tokenRevokeCommand(a *cmdutil.App) *cli.Command {
	var id string
	return &cli.Command{
		Name: "revoke", ArgsUsage: "ID", Usage: "revoke a login token and close its connections",
		Description: "Permanently revokes one token. You can find its ID with `unibusctl token list`, or in the token itself after " +
			"ubt_.\n\n" +
			"The command waits until every node has closed the token's connections. You can safely run it again to confirm " +
			"this.\n\n" +
			"   unibusctl token revoke 9f86d081884c7d65 --yes",
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&id, tokenIDParser("revoke"))),
		Action: func(c *cli.Context) error {
			return a.PromptAndMakeChange(c.Context, tokenRevokeQuestion(c.Context, a, id),
				func(ctx context.Context, b cmdutil.Backend) (bus.Change, error) { return b.RevokeLoginToken(ctx, id) })
		},
	}
}

// tokenIDParser returns the parser of the ID argument of "token VERB". If somebody has pasted the whole token, its error
// shows the ID without repeating the secret.
func tokenIDParser(verb string) func(string) (string, error) {
	return func(s string) (string, error) {
		s = strings.TrimSpace(s)
		if id, isToken := bus.LoginTokenID(s); isToken {
			return "", bus.E(bus.Invalid, "give the token's ID, not its secret").WithHint("unibusctl token %s %s", verb, id)
		}
		return bus.ParseLoginTokenID(s)
	}
}
