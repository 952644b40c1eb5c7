package accesscmd

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"
	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/join"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/term"
)

// JoinCommand returns the "join" command, which registers a new key with an invite or by single sign-on.
func JoinCommand(a *cmdutil.App) *cli.Command {
	session := join.Session{Console: &a.Console}
	var out, inviteFile string
	var dryRun bool
	var retry time.Duration
	return &cli.Command{
		Name: "join", ArgsUsage: "[URL] [INVITE]", Usage: "join a cluster with an invite or single sign-on",
		Description: "Generates your key, registers it with the cluster and tests the connection. The settings are saved in a profile " +
			"for this CLI and the Go SDK, and in a context for the nats CLI. You can safely run the command again, for " +
			"example after an interruption.\n\n" +
			"To join with an invite, run the command that your admin sent you. URL is one or more API addresses, separated " +
			"by commas. Use - as INVITE to read it from stdin.\n\n" +
			"To join with single sign-on (OIDC), omit INVITE. The login page opens in your browser, which you can choose " +
			"with the BROWSER variable. To sign in as the user of your current profile, omit URL too.\n\n" +
			"With --ca-pin, you don't need a CA file: the server's CA is trusted if it matches that fingerprint (from " +
			"`openssl x509 -in CA -noout -fingerprint -sha256`). For a load balancer with a public certificate, use --ca " +
			"system.\n\n" +
			"Connection settings in environment variables are ignored, because they may belong to another cluster. " +
			"UNIBUS_INVITE is still read.\n\n" +
			"   unibusctl join https://n1:8470 ubi_... --handle bob --ca-pin 5f2c...\n" +
			"   unibusctl join https://n1:8470,https://n2:8470 --ca-pin 5f2c...",
		Flags: []cli.Flag{
			&cli.StringFlag{
				Name: "handle", Usage: "`NAME` to use as your username, if the invite doesn't set one; can be a hostname with --retry, " +
					"--invite-file or UNIBUS_INVITE",
				Action: func(c *cli.Context, name string) error {
					// A script may pass a hostname, which is turned into a valid username. A person must give a valid
					// one.
					if isUnattended(a, c) {
						return cmdutil.ParseInto(&session.Handle, join.HandleOfHost)(c, name)
					}
					return cmdutil.ParseInto(&session.Handle, bus.ParseHandle)(c, name)
				},
			},
			&cli.StringFlag{
				Name: "out", TakesFile: true,
				Usage: "keep your key in `FILE` instead of the profile directory; an existing key there is reused", Destination: &out,
			},
			&cli.StringFlag{
				Name: "ca-pin", Usage: "SHA-256 fingerprint of the CA certificate in `HEX`, instead of --ca",
				Destination: &session.CAFingerprint,
			},
			&cli.StringFlag{
				Name:   "admin",
				Usage:  "public `KEY` of the admin who invited you; you will trust them to appoint a new owner if an encrypted room has none",
				Action: cmdutil.ParseInto(&session.Admin, cmdutil.ParsePastedKey),
			},
			&cli.StringFlag{
				Name: "name", Usage: "`NAME` of the nats context; default unibus-<username>",
				Action: cmdutil.ParseInto(&session.Context, join.ParseContextName),
			},
			&cli.BoolFlag{
				Name: "select", Usage: "make this the default context of the nats CLI, even if it already has one",
				Destination: &session.SelectContext,
			},
			&cli.BoolFlag{
				Name: "replace", Usage: "with single sign-on: revoke the key you registered on another host and use this one",
				Destination: &session.Replace,
			},
			&cli.StringFlag{
				Name: "invite-file", TakesFile: true, Destination: &inviteFile,
				Usage: "read the invite from `FILE`; you can also set " + cmdutil.InviteVariable + " to the invite itself",
			},
			&cli.StringFlag{
				Name: "retry", Action: cmdutil.ParseInto(&retry, bus.ParseDuration),
				Usage: "with an invite: retry for up to `DURATION` while the cluster is unavailable or the username is still taken",
			},
			term.DryRunFlag(&dryRun),
		},
		Before: cmdutil.ParseArgs(cmdutil.StringArg(&session.URLs),
			cmdutil.ParseInto(&session.Token, func(s string) (string, error) { return readInvite(a, s) })),
		Action: func(c *cli.Context) (err error) { // join takes no settings from environment variables
			if a.Settings.Direct {
				return errJoinDirect
			}
			if session.URLs == "" && inviteFile != "" {
				return clierr.Usagef("URL is missing")
			}
			if session.URLs == "" {
				return signInAgain(c.Context, a, &session, dryRun)
			}

			if session.Token, err = findInviteToken(a, session.Token, inviteFile); err != nil {
				return err
			}
			if err := prepareJoin(a, c, &session, cmp.Or(out, c.String("identity"))); err != nil {
				return err
			}

			if dryRun {
				return planJoin(a, &session)
			}
			if session.Token == "" { // a retry would open the browser again
				retry = 0
			}
			return retryWhileUnavailable(c.Context, a, retry, func(isLast bool) error { return runJoin(c.Context, a, &session, isLast) })
		},
	}
}

// prepareJoin completes session from the connection flags: it sets the cluster's addresses and CA, and chooses the profile.
// keyFile is the path of the user's key, or empty to keep the key in the profile's directory.
func prepareJoin(a *cmdutil.App, c *cli.Context, session *join.Session, keyFile string) error {
	session.CA = c.String("ca")
	session.NATSURL = c.String("nats-url")
	if !c.IsSet("nats-url") {
		session.NATSURL = nodes.DeriveNATSURLs(session.URLs)
		session.GuessedNATSURL = true
	}

	// Create a client only to validate the URLs.
	if _, err := cmdutil.NewClient(a, client.Config{URLs: strings.Split(session.URLs, ","), Identity: placeholderIdentity{}},
		a.Command+" --help"); err != nil {
		return err
	}

	findProfile := session.FindProfile
	if session.Token == "" {
		findProfile = session.FindSSOProfile
	}
	if err := findProfile(c.String("profile"), keyFile); err != nil {
		return err
	}
	return session.ResolveCA()
}

var errJoinDirect = &clierr.UsageError{Problem: "join only works through the API: run the command without --direct. If the API is " +
	"down, register the user's key directly instead", Next: "unibusctl --direct user add"}

// signInAgain repeats the single sign-on for the user of an existing profile.
func signInAgain(ctx context.Context, a *cmdutil.App, session *join.Session, dryRun bool) error {
	p := a.Settings.Profile
	if p.Dir == "" { // without a profile there is no known cluster, so the command needs its URL argument
		return clierr.Usagef("URL is missing")
	}
	session.Profile = p
	session.URLs = strings.Join(p.APIURLs, ",")
	session.NATSURL = strings.Join(p.NATSURLs, ",")
	if dryRun {
		return planJoin(a, session)
	}

	// This is the only attempt, so it is also the last.
	return runJoin(ctx, a, session, true /* isLast */)
}

// readInvite parses the invite token s, or reads it from stdin if s is "-". Stdin is safer, because every user of the
// host can see command-line arguments.
func readInvite(a *cmdutil.App, s string) (string, error) {
	if a.Settings.Direct {
		return "", errJoinDirect
	}
	if s == "-" {
		text := transform.NewReader(a.Stdin(), unicode.BOMOverride(transform.Nop))
		line, err := bufio.NewReader(io.LimitReader(text, 1<<10)).ReadString('\n')
		if err != nil && !errors.Is(err, io.EOF) {
			return "", fmt.Errorf("cannot read the invite: %w", err)
		}
		s = line
	}
	return join.ParseInvite(s)
}

// placeholderIdentity is an identity that cannot sign. join uses it to validate the URLs before a key exists.
type placeholderIdentity struct{}

func (placeholderIdentity) Key() bus.UserKey { return bus.UserKey{} }

func (placeholderIdentity) Sign([]byte) ([]byte, error) { return nil, errors.New("nobody's key") }

// planJoin prints the steps that "unibusctl join" would take, for --dry-run.
func planJoin(a *cmdutil.App, session *join.Session) error {
	// "use the key" if the profile's key file exists, or else "make a key".
	keyStep := map[bool]string{true: "use the key", false: "make a key"}[localfile.Exists(session.Profile.Identity)]

	// The CA certificate comes from a file, unless only its fingerprint is known.
	caStep := "trust " + cmp.Or(session.CA, session.Profile.CA)
	if session.CAFingerprint != "" {
		caStep = fmt.Sprintf("take the CA %s from the API and write it to %s", session.CAFingerprint, session.Profile.CA)
	}

	// Without an invite token, joining uses single sign-on.
	loginStep := "redeem the invite with it"
	if session.Token == "" {
		loginStep = "sign in with your company account in a browser"
	}

	return a.PrintPlan("join "+session.URLs, caStep, keyStep+" "+session.Profile.Identity, loginStep,
		"write a context for nats, with the servers "+nodes.WithoutUserinfo(session.NATSURL), "connect once")
}

// runJoin makes one attempt to join the cluster. It registers the user's key with an invite or by single sign-on, sets
// up the keys for encrypted rooms, tests the connection, and prints the result.
//
// isLast says that no retry will follow. On earlier attempts, a registration that not all nodes have confirmed is an
// error, so that the caller retries.
func runJoin(parent context.Context, a *cmdutil.App, session *join.Session, isLast bool) error {
	ctx, cancel := a.WithTimeout(parent, dialog.ChangeTimeout)
	defer func() { cancel() }() // a closure, because cancel may be replaced below
	if err := session.SaveCA(ctx); err != nil {
		return err
	}

	// Create a key, unless the profile already has one.
	session.NewKey = !localfile.Exists(session.Profile.Identity)
	if session.NewKey {
		if _, err := cmdutil.MakeIdentity(a, session.Profile.Identity, false /* force */); err != nil {
			return err
		}
	}
	signer, err := cmdutil.ReadSigner(session.Profile.Identity)
	if err != nil {
		return err
	}

	api, err := cmdutil.NewClient(a, client.Config{URLs: strings.Split(session.URLs, ","), CAFile: session.Profile.CA, Identity: signer}, a.Command+" --help")
	if err != nil {
		return err
	}
	defer api.Close()

	// Register the key, with the invite's token if there is one.
	var result join.Result
	if session.Token != "" {
		result, err = session.Redeem(ctx, api)
	} else {
		// Single sign-on. The user may take a long time in the browser, so wait for that without a timeout, and then
		// start a fresh timeout for the rest.
		var authorization join.Authorization
		if authorization, err = session.Authorize(parent, api); err != nil {
			return err
		}
		cancel()
		ctx, cancel = a.WithTimeout(parent, dialog.ChangeTimeout)
		result, err = session.SignIn(ctx, api, authorization)
	}
	if err != nil {
		return err
	}

	if !result.Change.Verified && !isLast {
		return cmdutil.CheckConfirmed(result.Change, "" /* hint */) // returns the error that describes the unconfirmed change
	}
	if session.Handle != "" && session.Handle != result.User.Handle {
		a.WarnAlways("your username is still %s, not %s, because --handle does not rename a user", result.User.Handle, session.Handle)
	}

	roomKeys, err := cmdutil.NewRoomKeys(a, api, signer, session.Profile.Identity+cmdutil.TrustSuffix)
	if err != nil {
		return err
	}
	if err := setUpRoomKeys(ctx, roomKeys, session.Admin, result.User); err != nil {
		return err
	}
	if err := session.Connect(ctx, signer, &result); err != nil {
		return err
	}
	return printJoinResult(a, result, session.Profile.Dir)
}

// setUpRoomKeys prepares a user who has just joined for encrypted rooms. admin is the key from --admin, or zero.
func setUpRoomKeys(ctx context.Context, roomKeys *client.Keys, admin bus.UserKey, user bus.UserDetail) error {
	// A home user can't be in rooms, and was probably invited by an owner, who mustn't be trusted as an admin.
	if user.Home != "" {
		return nil
	}

	// Encrypted rooms don't trust the servers, so they can't ask them who is an admin. The invite is the one
	// independent source of an admin's key, so store that key as trusted now.
	if admin != (bus.UserKey{}) {
		if err := roomKeys.TrustAdmin(admin); err != nil {
			return err
		}
	}

	// Publish the user's encryption key, which owners need to add the user to encrypted rooms. Skip a host that joined
	// with a reusable invite: it has no encrypted rooms, and the key would triple the size of its record.
	if user.Invite != "" {
		return nil
	}
	_, err := roomKeys.PublishEncryptionKey(ctx)
	return err
}

// describeJoin returns the first line that join prints when stdout is a pipe.
func describeJoin(r join.Result) string {
	what := strings.TrimPrefix(r.Change.What, "already_")
	if registered, oldKey, ok := strings.Cut(what, ", in place of the key "); ok && r.User.Invite != "" {
		return fmt.Sprintf("%s, who is now connected to %s; the host's old key %s is revoked", registered, r.Server, oldKey)
	}
	what, _, _ = strings.Cut(what, ", with the key ") // the table below has the key
	return fmt.Sprintf("%s, who is now connected to %s", what, r.Server)
}

// printJoinResult prints the new user, their profile and the next steps. It returns an error afterwards if not every
// node has confirmed the registration.
func printJoinResult(a *cmdutil.App, result join.Result, profileDir string) error {
	if a.JSON {
		if err := a.Print(result, nil); err != nil {
			return err
		}
	} else if a.IsBrief() {
		if err := showJoinResult(a, result); err != nil {
			return err
		}
	} else {
		a.Printf("%s", describeJoin(result))
		err := a.Print(nil, func(t table.Writer) {
			t.AppendRows([]table.Row{
				{"handle", result.User.Handle},
				{"nkey", result.User.NKey},
				{"profile", result.Profile},
				{"key", result.Identity},
				{"nats context", result.Context},
			})
			for _, g := range result.User.Rooms {
				t.AppendRow(table.Row{"room " + string(g.Room), g.Role})
			}
		})
		if err != nil {
			return err
		}
	}

	if dir, err := client.ProfileDir(a.Getenv, result.Profile); err == nil && dir == profileDir {
		cmdutil.PrintProfileStatus(a, result.Profile)
	} else { // a profile outside the standard directory has no name by which it could be selected
		a.Infof("unibusctl and programs use this profile with: %s", bus.Command("export UNIBUS_PROFILE=%s", profileDir))
	}
	if result.Context != "" {
		cmdutil.WarnIfNATSVarsSet(a)
		for _, step := range nextStepsAfterJoin(result) {
			a.Infof("%s", step)
		}
	}

	if !result.Change.Verified {
		return bus.E(bus.Unavailable, "%s: %w", result.Change.What, clierr.ErrNotConfirmed).WithHint("repeat %s to confirm it",
			bus.ShellLiteral(a.Command))
	}
	return nil
}

// nextStepsAfterJoin returns hints that tell a new user how to use the access they have, or how to get some.
func nextStepsAfterJoin(r join.Result) (steps []string) {
	if r.AccountContext != "" {
		return []string{bus.Command("To use account %s with the nats CLI: nats --context %s stream ls", r.User.Grants[0].Account, r.AccountContext)}
	}

	if r.User.Home != "" { // the normal context leads to the account
		return []string{bus.Command("To use account %s with the nats CLI: nats --context %s stream ls", r.User.Home, r.Context)}
	}

	if len(r.User.Rooms) > 0 {
		steps = append(steps, "the stock nats CLI works: "+natsExampleCommand(r))
	}
	for _, g := range r.User.Grants {
		steps = append(steps, bus.Command("To use your application account with the nats CLI: unibusctl account context %s", g.Account))
	}
	if len(steps) == 0 {
		return []string{bus.Command("To get access to an application account, an admin must run: unibusctl account grant ACCOUNT %s --read-only", r.User.Handle)}
	}
	return steps
}

// natsExampleCommand returns an example command for the nats CLI that the new user has permission to run.
func natsExampleCommand(r join.Result) string {
	// Prefer publishing, if some room allows that on any topic.
	for _, room := range r.User.Rooms {
		if room.Role.MayPublish() && room.Topics == nil {
			return bus.Command("nats --context %s pub %s 'hi all'", r.Context, protocol.RoomSubject(room.Room, r.User.SignPub, "hello"))
		}
	}

	// Otherwise subscribe to the user's first room, or failing that to their own notices.
	subject := protocol.NoticeSubscribe(r.User.SignPub)
	if len(r.User.Rooms) > 0 {
		switch room := r.User.Rooms[0]; {
		case room.Topics == nil && room.Durable:
			subject = protocol.FeedSubscribe(room.Room)
		case room.Topics == nil:
			subject = protocol.RoomSubscribe(room.Room)
		case len(room.Topics.Subscribe) == 0: // may not subscribe to any topic
		case room.Durable:
			subject = protocol.FeedTopicSubscribe(room.Room, room.Topics.Subscribe[0])
		default:
			subject = protocol.RoomTopicSubscribe(room.Room, room.Topics.Subscribe[0])
		}
	}
	return bus.Command("nats --context %s sub %s", r.Context, subject)
}

type userContextOptions struct {
	user, name, sysSeed string
	makeDefault         bool
}

func userContextCommand(a *cmdutil.App) *cli.Command {
	var o userContextOptions
	return &cli.Command{
		Name: "context", ArgsUsage: "USER|ops|sys", Usage: "create a context for the standard nats CLI",
		Description: "Writes a nats CLI context with the cluster's connection settings. To connect as a unibus user, give their username as " +
			"USER and pass their seed file with --identity.\n\n" +
			"For emergency access, specify ops (the control-plane account, CTRL) or sys (the system account, SYS) instead. If a " +
			"regular user is called ops or sys, specify that user by public key.\n\n" +
			"   unibusctl user context alice --identity alice.nk --select\n   nats --context unibus-alice sub 'room.ops.>'",
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "name", Usage: "`NAME` of the nats context; default unibus-<username>", Destination: &o.name},
			cmdutil.SysSeedFlag(&o.sysSeed),
			&cli.BoolFlag{Name: "select", Usage: "make this the default context of the nats CLI", Destination: &o.makeDefault},
		},
		Before: cmdutil.ParseArgs(cmdutil.StringArg(&o.user)),
		Action: func(c *cli.Context) error { return runUserContext(c.Context, a, o) },
	}
}

// runUserContext writes a nats CLI context for a unibus user, or for the operator's emergency logins "ops" and "sys".
func runUserContext(ctx context.Context, a *cmdutil.App, o userContextOptions) error {
	if a.Settings.CA == "" {
		return cmdutil.MissingCAError()
	}
	if err := cmdutil.RequireProfileFiles(a, "a context of the nats CLI"); err != nil {
		return err
	}

	label := o.user
	natsContext := join.NATSContext{URL: a.Settings.NATSURL, CA: a.Settings.CA}
	switch o.user {
	case "ops":
		natsContext.NKey = a.Settings.OpsSeed
		natsContext.InboxPrefix = "_INBOX_ops"
	case "sys":
		endpoints, err := cmdutil.EndpointsWithSysSeed(a, o.sysSeed)
		if err != nil {
			return err
		}
		natsContext.NKey = endpoints.SysSeed
		natsContext.InboxPrefix = "_INBOX_sys"
	default:
		u, err := loadContextUser(ctx, a, o.user)
		if err != nil {
			return err
		}
		label = string(u.Handle)
		natsContext.NKey = a.Settings.Identity
		natsContext.SetPrefixesFor(u.UserInfo, u.Grants...)
	}

	if natsContext.NKey == "" {
		return &clierr.UsageError{Problem: "no seed file for " + label + ": set --ops-seed FILE"}
	}
	return writeNATSContext(a, natsContext, label, o.name, o.makeDefault)
}

// writeNATSContext saves a context for the nats CLI, and prints how to use it. If name is empty, the context gets a
// default name that contains label, such as the username.
func writeNATSContext(a *cmdutil.App, natsContext join.NATSContext, label, name string, makeDefault bool) error {
	// Fail now if the key file can't be used.
	if _, err := userfile.ReadSecret(natsContext.NKey); err != nil {
		return err
	}

	name, path, err := natsContext.Write(&a.Console, label, name, makeDefault)
	if err != nil {
		return err
	}
	if err := a.PrintResult(map[string]any{"context": name, "file": path, "selected": makeDefault}, "context %s: %s",
		name, path); err != nil || a.JSON {
		return err
	}

	a.Infof("use it: %s", bus.Command("nats --context %s ...", name))
	cmdutil.WarnIfNATSVarsSet(a)
	return nil
}

// loadContextUser looks up a user, and checks that the --identity seed belongs to that user. Otherwise a nats CLI
// context named after one user could act as another.
func loadContextUser(ctx context.Context, a *cmdutil.App, user string) (u bus.UserDetail, err error) {
	if user, err = cmdutil.ParseUserName(user); err != nil {
		return u, err
	}
	identityKey, err := cmdutil.OwnKey(a)
	if err != nil {
		return u, err
	}

	u, err = readUser(ctx, a, user)
	if err != nil {
		return u, err
	}
	if identityKey != u.SignPub {
		return u, bus.E(bus.Forbidden, "key file %s belongs to someone else: its public key is %s, not that of %s", a.Settings.Identity, identityKey, u.Handle).
			WithHint("%s %s --identity FILE, with the seed of %s", bus.ShellLiteral(a.Command), u.Handle, u.Handle)
	}
	return u, nil
}
