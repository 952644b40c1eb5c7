package migratecmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/data/migrate/plan"
	"unibus.internal/cli/unibusctl/internal/data/migrate/streamcopy"
	"unibus.internal/cli/unibusctl/internal/data/streamio"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/longwork"
	"unibus.internal/internal/backup/backuplogin"
	"unibus.internal/internal/wording"
)

const (
	// ledgerSuffix is part of the path of an account's ledger, the file that records its copied streams. That path is
	// the identity file's path, then ledgerSuffix, then the account's name.
	ledgerSuffix = ".copied-"
	// migrationGrantDuration is how long the grant lasts that an admin gets for a migration.
	migrationGrantDuration = backuplogin.MaxSession
)

// sidesFlags holds the arguments that specify the two sides of a migration: an account in the old cluster, and one in
// unibus.
type sidesFlags struct {
	old       oldClusterFlags
	account   bus.AppAccount
	streams   []string
	needsLock bool // the command writes to the account, so it must hold the migration lock
}

func (s *sidesFlags) flags() []cli.Flag {
	return append(s.old.flags(),
		&cli.StringSliceFlag{
			Name:   "stream",
			Usage:  "include only the stream `NAME` (repeat)",
			Action: cmdutil.ParseIntoList(&s.streams, streamio.ParseStreamName),
		})
}

func migrateCopyCommand(a *cmdutil.App) *cli.Command {
	sides := sidesFlags{needsLock: true}
	var o streamcopy.Options
	return &cli.Command{
		Name: "copy", ArgsUsage: "ACCOUNT", Usage: "copy an account's streams from the old cluster to unibus",
		Description: "Copies streams, key-value buckets and object stores into ACCOUNT, along with their consumers and\n" +
			"positions. The copies have three replicas, unless you use --keep-replicas.\n\n" +
			"First rehearse without --final while your applications are still running. These copies are inactive: they\n" +
			"don't accept or deliver messages. Then stop the applications, and run the command with --final to update\n" +
			"and activate the copies.\n\n" +
			"If the command is interrupted, run it again to copy the rest. It never replaces a stream that an\n" +
			"application has already used in unibus.\n\n" +
			"   unibusctl migrate copy shop --from nats://app:PASSWORD@old:4222\n" +
			"   unibusctl migrate copy shop --from nats://app:PASSWORD@old:4222 --final",
		Flags: append(sides.flags(),
			&cli.BoolFlag{Name: "final", Usage: "do the final copy and activate the streams; stop your applications first", Destination: &o.Final},
			&cli.BoolFlag{
				Name: "linked", Destination: &o.AcceptsLink,
				Usage: "activate the streams although the old cluster is linked as a leaf node, so that both sides store each message",
			},
			&cli.StringSliceFlag{
				Name: "keep-replicas", Usage: "keep the original replica count for stream `NAME` (repeat); use all to select every stream",
				Action: cmdutil.ParseIntoList(&o.KeepReplicas, streamio.ParseStreamName),
			},
		),
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&sides.account, bus.ParseAppAccount)),
		Action: func(c *cli.Context) error {
			return sides.open(c.Context, a, func(s streamcopy.Sides, m cmdutil.MemberClient) error {
				o.Sides = s
				return runMigrateCopy(c.Context, a, m, o)
			})
		},
	}
}

// open prepares clients for the old account and the unibus account, and calls do with them. It first makes sure that
// the caller has a full grant for the unibus account, and takes the account's migration lock if the command needs it.
func (s *sidesFlags) open(ctx context.Context, a *cmdutil.App, do func(streamcopy.Sides, cmdutil.MemberClient) error) error {
	login, err := s.old.login(a)
	if err != nil {
		return err
	}
	if a.UsesCredentialKey() {
		return &clierr.UsageError{Problem: "cannot migrate streams with a credential. This command saves its progress next to your key " +
			"file, so log in with a profile that has one: add --profile NAME", Next: "unibusctl profile list"}
	}

	return cmdutil.WithMemberClient(a, "this command logs in to the account as your user", func(m cmdutil.MemberClient) error {
		oldClient := streamio.NewClient(func(ctx context.Context) (*nats.Conn, error) { return login.Connect(ctx) })
		defer oldClient.Close()
		if _, err := oldClient.Conn(ctx); err != nil { // check the old login before granting anything
			return err
		}
		if name := login.AccountName(ctx); name != "" && plan.AccountNameFor(name) != s.account {
			a.WarnAlways("the account names differ: --from is a login to the old account %s, but you are copying into the unibus account "+
				"%s. Check that this is what you intended.", wording.Quote(name), s.account)
		}

		if err := ensureGrant(ctx, a, s.account); err != nil {
			return err
		}

		if s.needsLock {
			lockConn, err := dialAccount(a, m, s.account, nats.NoEcho())
			if err != nil {
				return err
			}
			defer lockConn.Close()
			if err := streamcopy.Lock(ctx, lockConn, s.account); err != nil {
				return err
			}
		}

		unibusClient, ledger, err := openAccount(a, m, s.account)
		if err != nil {
			return err
		}
		defer unibusClient.Close()
		return do(streamcopy.Sides{Old: oldClient, New: unibusClient, Account: s.account, Ledger: ledger, Streams: s.streams}, m)
	})
}

// migrationPingInterval is longer than the SDK's, because on a slow link a ping waits behind the data being copied.
const migrationPingInterval = 10 * time.Second

// dialAccount connects to a unibus account as the caller, with settings that suit a migration.
func dialAccount(a *cmdutil.App, m cmdutil.MemberClient, account bus.AppAccount, option nats.Option) (*nats.Conn, error) {
	cfg := client.DialConfig{URLs: strings.Split(a.Settings.NATSURL, ","), CAFile: a.Settings.CA, Identity: m.Id, Name: backuplogin.MoveClientName}
	// The default error handler writes to stderr.
	quiet := nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {})
	return client.ConnectAccount(cfg, account, quiet, nats.PingInterval(migrationPingInterval), option)
}

// openAccount returns a client for a unibus account, which connects on first use, and the ledger of its copied streams.
func openAccount(a *cmdutil.App, m cmdutil.MemberClient, account bus.AppAccount) (*streamio.Client, *streamcopy.Ledger, error) {
	ledger, err := streamcopy.OpenLedger(a.Settings.Identity + ledgerSuffix + string(account))
	dial := func(context.Context) (*nats.Conn, error) { return dialAccount(a, m, account, nats.NoReconnect()) }
	return streamio.NewClient(dial), ledger, err
}

// readAccountInto fetches the unibus account's settings, and sets o.Shares and o.AllowsLeaves from them.
func readAccountInto(ctx context.Context, a *cmdutil.App, o *streamcopy.Options) error {
	list, err := cmdutil.QueryBackend(ctx, a, func(ctx context.Context, b cmdutil.Backend) (bus.AppAccountList, error) {
		return b.AppAccounts(ctx, bus.AppAccountQuery{Account: o.Account})
	})

	// The list has at most the one account.
	for _, info := range list.Accounts {
		for _, share := range info.Shares {
			o.Shares = append(o.Shares, share.AppShare)
		}
		o.AllowsLeaves = info.Leaves != nil
	}
	return err
}

// ensureGrant returns nil if the caller has full access to the account. An admin who has no grant for it is offered a
// temporary one.
func ensureGrant(ctx context.Context, a *cmdutil.App, account bus.AppAccount) error {
	me, err := cmdutil.QueryBackend(ctx, a, func(ctx context.Context, b cmdutil.Backend) (bus.UserDetail, error) { return b.Me(ctx) })
	if err != nil {
		return err
	}

	grant, isGranted := cmdutil.FindGrant(me.Grants, account)
	if isGranted && grant.Mode == bus.AccountFull {
		return nil
	}

	// Offer a grant only to an admin who has none. An existing, narrower grant is not replaced.
	if isGranted || me.Role != bus.Admin {
		return bus.E(bus.Forbidden, "user %s needs a full grant for account %s (access to all its subjects and "+
			"streams) to migrate streams", me.Handle, account).
			WithHint("ask an admin to run: unibusctl account grant %s %s --full --expires 7d", account, me.Handle)
	}

	if err := a.Confirm(fmt.Sprintf("this needs access to the streams: grant account %s to yourself for 7 days?", account)); err != nil {
		return err
	}
	return a.WithBackend(ctx, dialog.ChangeTimeout, func(ctx context.Context, b cmdutil.Backend) error {
		until := a.Now().Add(migrationGrantDuration).UTC().Truncate(time.Second)
		request := bus.GrantChange{Rights: &bus.AccountRights{Mode: bus.AccountFull}, Expires: true, ExpiresAt: &until}
		if _, err := b.GrantAccount(ctx, account, me.NKey, request); err != nil {
			return err
		}
		a.Infof("granted account %s to %s until %s", account, me.Handle, wording.FormatTime(&until))
		return nil
	})
}

// runMigrateCopy copies the account's streams with a progress bar, prints each stream's result, and says what to do
// next.
func runMigrateCopy(ctx context.Context, a *cmdutil.App, m cmdutil.MemberClient, o streamcopy.Options) error {
	if err := readAccountInto(ctx, a, &o); err != nil {
		return err
	}

	// An exporter is another account that shares a stream which this account mirrors or sources.
	o.OpenExporter = func(ctx context.Context, account bus.AppAccount) (e streamcopy.Exporter, err error) {
		if err := ensureGrant(ctx, a, account); err != nil {
			return e, err
		}
		e.Client, e.Ledger, err = openAccount(a, m, account)
		return e, err
	}

	bar := a.Progress("account " + string(o.Account))
	o.Progress = bar.Update
	o.Log = func(format string, args ...any) {
		bar.Clear()
		a.Infof(format, args...)
	}
	o.Done = func(r streamcopy.Result) {
		bar.Clear()
		printCopyResult(a, r, o.Final)
	}

	report, err := streamcopy.Copy(longwork.WithLog(ctx, o.Log), o)
	bar.Clear()
	if ctx.Err() != nil {
		return &clierr.OutcomeError{Err: errors.New("interrupted: the streams that were fully copied are kept, and running the same " +
			"command does the rest of the copying")}
	}
	if err != nil {
		return err
	}

	for _, note := range report.Notes {
		a.WarnAlways("%s", note)
	}
	if a.JSON {
		return cmp.Or(a.Print(report, nil), report.Err())
	}

	if err := report.Err(); err != nil {
		return err
	}
	adviseAfterCopy(a, o, report)
	return nil
}

// adviseAfterCopy says how long a successful copy took, and what to do next.
func adviseAfterCopy(a *cmdutil.App, o streamcopy.Options, report streamcopy.Report) {
	took := (time.Duration(report.ElapsedMS) * time.Millisecond).Round(time.Second)
	switch {
	case len(report.Streams) == 0:
		a.Infof("nothing to copy: the account has no streams in the old cluster")
	case report.IsLinked: // a final run found the old cluster connected to the account by a leaf node link
		a.Infof("the copy took %s. Next, run `unibusctl migrate check`, restart the old servers without JetStream, and only then start your applications", took)
	case o.Final:
		a.Infof("the copy took %s. Next, start the programs on unibus (point your applications at the new cluster), and run `unibusctl migrate check`", took)
	case len(report.AlreadyActive) > 0:
		a.Infof("the rehearsal took %s. An earlier --final run has activated the copies of %s, and they still accept and deliver messages. "+
			"To finish any other streams, stop your applications and run this command with --final", took, strings.Join(report.AlreadyActive, ", "))
	default:
		a.Infof("the rehearsal took %s, and the copies are inert (they don't accept or deliver messages). To switch over, stop your "+
			"applications and run this command with --final", took)
		if report.DowntimeMS > 0 {
			downtime := (time.Duration(report.DowntimeMS) * time.Millisecond).Truncate(time.Second) + time.Second // rounded up
			a.Infof("expect a downtime of about %s for the --final run at the current data size. Any stream that changes "+
				"before then is copied again in full.", downtime)
		}
	}
}

// printCopyResult prints one line with a stream's outcome, and a warning for each of its notes. With --json, it prints
// nothing.
func printCopyResult(a *cmdutil.App, r streamcopy.Result, isFinal bool) {
	if a.JSON {
		return
	}

	outcome := string(r.Action)
	switch {
	case r.Action == streamcopy.Copied:
		outcome = "copied, read back"
	case r.Action == streamcopy.Activated:
		outcome = "unchanged, now active"
	case r.Action == streamcopy.Unchanged && isFinal:
		outcome = "there already"
	case r.Action == streamcopy.InUse:
		outcome = "in use: " + r.Reason
	case r.Reason != "":
		outcome += ": " + r.Reason
	}

	a.Printf("%s: %s, %s: %s", r.Stream, wording.Pluralize(r.Messages, "message"), wording.Pluralize(r.Consumers, "consumer"), outcome)
	for _, note := range r.Notes {
		a.WarnAlways("stream %s: %s", r.Stream, note)
	}
}
