package opscmd

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/admin"
	"unibus.internal/bus/sys"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/data/backup"
	"unibus.internal/cli/unibusctl/internal/ops/compare"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/appstream"
)

// accountLogin returns the way into the application accounts for the holder of seed, which is that of ops or membership-ctrl.
func accountLogin(ctx context.Context, a *cmdutil.App, live *admin.Live, seed string) backup.AccountLogin {
	return backup.AccountLogin{
		Declared: func(ctx context.Context) (map[string]sys.AppAccounts, error) {
			return backup.DeclaredAccounts(ctx, live.View)
		},
		Shares: func(ctx context.Context) ([]bus.AppShare, error) { return backup.DeclaredShares(ctx, live.View) },
		Dial: func(ctx context.Context, account bus.AppAccount) (*nats.Conn, error) {
			// The default error handler writes to stderr.
			return a.Endpoints().DialForBackup(ctx, seed, account, nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}))
		},
		Replicas: func(ctx context.Context, account bus.AppAccount) (map[string][]appstream.Replica, error) {
			return backup.AccountReplicas(ctx, live.View, account)
		},
		Holdings: func(ctx context.Context, account bus.AppAccount) (map[string]map[string]appstream.Holding, error) {
			return backup.AccountHoldings(ctx, live.View, account)
		},
		Losses: sync.OnceValue(func() map[string]string {
			names, _ := live.View.Nodes(ctx) // if that fails, so does the comparison of the replicas
			return compare.KnownLosses(ctx, live.Conn, names)
		}),
	}
}

func runRestoreAccount(ctx context.Context, a *cmdutil.App, from backupSource, account bus.AppAccount, onlyStream string, o backup.Options) error {
	if err := from.findTarget(a); err != nil {
		return err
	}
	r, err := openBackupToRestore(ctx, a, from, o)
	if err != nil {
		return err
	}
	defer r.Close()
	if !o.DryRun {
		question := fmt.Sprintf("restore streams of account %s from the backup taken at %s? The account's users will be able to read them again",
			account, r.CreatedAt.UTC().Format(time.RFC3339))
		if err := a.Confirm(question); err != nil {
			return err
		}
	}
	return withRawState(ctx, a, a.Endpoints().DialOps, "", func(ctx context.Context, live *admin.Live, _ *backup.Rooms) error {
		o.Accounts.Login = accountLogin(ctx, a, live, a.Settings.OpsSeed)
		v, err := r.RestoreAccount(ctx, live, account, onlyStream, o, a.Infof)
		if err != nil {
			return explainInterrupt(ctx, o, err)
		}
		failure := v.StreamsError()
		if onlyStream != "" {
			failure = cmp.Or(failure, v.SkippedError())
		}
		defer adviseRestart(a, v)
		if a.JSON {
			return cmp.Or(a.Print(v, nil), failure)
		}
		printStreams(a, v)
		if v.DryRun {
			return cmp.Or(a.Printf("dry run: nothing was written"), failure)
		}
		return failure
	})
}

// adviseRestart advises restarting the programs after a restore into a running cluster. A watcher whose stream was deleted
// reports no error, and waits for sequence numbers that the restored stream may not have reached.
func adviseRestart(a *cmdutil.App, report backup.Report) {
	isBack := func(s *backup.StreamReport) bool { return s.Action == backup.ActionWrite && s.As == "" }
	if !report.DryRun && slices.ContainsFunc(report.Streams, isBack) {
		a.Infof("restart the programs that read these streams: a key-value watcher started before the restore may miss updates " +
			"without reporting an error")
	}
}

// warnOfOmissions names what a backup lacks. A failure is printed even with --quiet.
func warnOfOmissions(a *cmdutil.App, accounts []*backup.AccountContents) {
	for _, account := range accounts {
		for _, o := range account.Omitted {
			if o.Failed {
				a.WarnAlways("not in the backup: %s", o.Describe(account.Account))
			} else {
				a.Infof("not in the backup: %s", o.Describe(account.Account))
			}
		}
	}
}

func describeStream(account bus.AppAccount, s backup.StreamContents) string {
	return fmt.Sprintf("account %s: stream %s: %d messages, %d consumers", account, s.Stream, s.Messages, s.Consumers)
}

func listSavedStreams(a *cmdutil.App, accounts []*backup.AccountContents) {
	if a.JSON {
		return
	}
	for _, account := range accounts {
		for _, s := range account.Streams {
			a.Printf("%s", describeStream(account.Account, s))
		}
	}
}

func printStreams(a *cmdutil.App, report backup.Report) {
	for _, s := range report.Streams {
		a.Printf("%s", a.ForStdout(describeRestoredStream(s, report.DryRun)))
		for _, c := range s.MissingConsumers {
			a.WarnAlways("account %s: stream %s lacks the consumer %s, whose next message was %d when the backup was taken. To "+
				"recreate the consumer at that position, run this as a user of the account:",
				s.Account, s.Stream, c.Name, c.NextSeq)
			a.PrintNote(bus.Command("printf %%s %s | nats consumer add %s --config /dev/stdin", string(c.Config), s.Stream))
		}
		for _, note := range s.Notes {
			a.Infof("WARNING: account %s: stream %s: %s", s.Account, s.Stream, note)
		}
	}
	for _, o := range report.Omitted {
		a.Printf("not in the backup: %s", o.Describe(o.Account))
	}
	if len(report.UncheckedSites) > 0 {
		names := cmdutil.JoinEach(report.UncheckedSites, func(s backup.UncheckedSite) string { return string(s.Account) + "/" + string(s.Site) })
		a.WarnAlways("these remote sites couldn't be asked about their streams: %s. At each one, delete and recreate any mirror of a "+
			"restored stream, or it may miss new messages. A stream there that sources a restored stream may get its messages again. "+
			"See: unibusctl help site-problems", names)
	}
	for _, s := range report.MissingShares {
		a.Infof("WARNING: the cluster lacks a share that it had at the backup: %q. Shares (exports from one account to another) "+
			"aren't restored automatically. If you removed this one on purpose, you can ignore this warning. Otherwise, to add it "+
			"again, see: unibusctl help sharing", s)
	}
}

func describeRestoredStream(s *backup.StreamReport, isDryRun bool) term.Text {
	result := describeStreamResult(s, isDryRun)
	if s.Action != backup.ActionSame {
		return term.Textf("%s %s", describeStream(s.Account, s.StreamContents), result)
	}
	return term.Reworded(
		"account %s: stream %s: its %d messages are %[5]s. Compared: each message, and the names of %[4]d consumers",
		"account %s: stream %s: %d messages, %d consumers %s", s.Account, s.Stream, s.Messages, s.Consumers, result)
}

func describeStreamResult(s *backup.StreamReport, isDryRun bool) string {
	as := ""
	if s.As != "" {
		as = " as " + s.As
	}
	switch {
	case s.Action == backup.ActionSame && s.Verified:
		return "there already" + as
	case s.Action == backup.ActionSame:
		return "there already" + as + "; " + s.Reason
	case s.Action == backup.ActionSkip:
		return "skipped: " + s.Reason
	case s.Action == backup.ActionFail:
		return "failed: " + s.Reason
	case isDryRun:
		return "would be written" + as
	case s.Verified:
		return "written" + as + ", read back"
	}
	return "written" + as + "; " + s.Reason
}
