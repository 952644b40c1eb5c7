package backupcmd

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/data/backup"
	"unibus.internal/cli/unibusctl/internal/ops/compare"
	"unibus.internal/internal/control/admin"
	"unibus.internal/internal/natsd/appstream"
	"unibus.internal/internal/natsd/sys"
)

// accountLogin returns the functions through which a backup or restore queries and connects to the application
// accounts. seed is the key file to log in with: the operator's (ops.nk) or the membership service's
// (membership-ctrl.nk).
func accountLogin(ctx context.Context, a *cmdutil.App, live *admin.Live, seed string) backup.AccountLogin {
	return backup.AccountLogin{
		Declared: func(ctx context.Context) (map[string]sys.AppAccounts, error) { // the accounts that each node's server has
			return backup.DeclaredAccounts(ctx, live.View)
		},
		Shares: func(ctx context.Context) ([]bus.AppShare, error) { return backup.DeclaredShares(ctx, live.View) },
		Dial: func(ctx context.Context, account bus.AppAccount) (*nats.Conn, error) {
			// Discard asynchronous errors, which the default handler would write to stderr.
			return a.Endpoints().DialForBackup(ctx, seed, account, nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}))
		},
		Replicas: func(ctx context.Context, account bus.AppAccount) (map[string][]appstream.Replica, error) { // each node's replicas of the account's streams
			return backup.AccountReplicas(ctx, live.View, account)
		},
		Holdings: func(ctx context.Context, account bus.AppAccount) (map[string]map[string]sys.JszStream, error) { // like Replicas, but with the consumers
			return backup.AccountHoldings(ctx, live.View, account)
		},
		DescribeLoss: newLossDescriber(ctx, live.Conn),
	}
}

// newLossDescriber returns a function for backup.AccountLogin.DescribeLoss. It waits for each node's inspection of its
// store only once. A node that is down is never waited for, because its streams can't be copied.
func newLossDescriber(ctx context.Context, nc *nats.Conn) func(bus.AppStream, string) string {
	type inspection struct {
		losses      map[string]string
		uninspected []string
	}
	var mu sync.Mutex
	byNode := map[string]inspection{}

	return func(stream bus.AppStream, node string) string {
		mu.Lock()
		defer mu.Unlock()
		result, isKnown := byNode[node]
		if !isKnown {
			result.losses, result.uninspected = compare.KnownLosses(ctx, nc, []string{node}, compare.InspectionWait)
			byNode[node] = result
		}

		loss := result.losses[stream.FullName()]
		if loss == "" && len(result.uninspected) > 0 {
			return node + " has not inspected its store, so a loss can't be ruled out; check unibus-store and unibus-membership there"
		}
		return loss
	}
}

// runRestoreAccount implements `restore --account`. It restores an application account's streams from a backup, or only
// onlyStream if that is set.
func runRestoreAccount(ctx context.Context, a *cmdutil.App, source backupSource, account bus.AppAccount, onlyStream string, o backup.Options) error {
	if err := source.findRestoreTarget(a); err != nil {
		return err
	}
	opened, err := openBackupToRestore(ctx, a, source, o)
	if err != nil {
		return err
	}
	defer opened.Close()

	if !o.DryRun {
		question := fmt.Sprintf("restore streams of account %s from the backup taken at %s? The account's users will be able to read them again",
			account, opened.CreatedAt.UTC().Format(time.RFC3339))
		if err := a.Confirm(question); err != nil {
			return err
		}
	}

	return WithStoredData(ctx, a, a.Endpoints().DialOps, "" /* no room data */, func(ctx context.Context, live *admin.Live, _ *backup.Rooms) error {
		o.Accounts.Login = accountLogin(ctx, a, live, a.Settings.OpsSeed)
		report, err := opened.RestoreAccount(ctx, live, account, onlyStream, o, a.Infof)
		if err != nil {
			return explainInterrupt(ctx, o, err)
		}

		failure := report.StreamsError()
		if onlyStream != "" {
			failure = cmp.Or(failure, report.SkippedError()) // skipping the one requested stream is a failure
		}
		defer adviseRestart(a, report)
		if a.JSON {
			return cmp.Or(a.Print(report, nil), failure)
		}
		printRestoredStreams(a, report)
		if report.DryRun {
			return cmp.Or(a.Printf("dry run: nothing was written"), failure)
		}
		return failure
	})
}

// adviseRestart advises restarting the applications if streams were restored under their own names into a running
// cluster. A watcher whose stream was deleted reports no error, and waits for sequence numbers that the restored stream
// may not have reached.
func adviseRestart(a *cmdutil.App, report backup.Report) {
	isRestoredInPlace := func(s *backup.StreamReport) bool { return s.Action == backup.ActionWrite && s.As == "" }
	if !report.DryRun && slices.ContainsFunc(report.Streams, isRestoredInPlace) {
		a.Infof("restart the programs that read these streams: a key-value watcher started before the restore may miss updates " +
			"without reporting an error")
	}
}

// warnOfOmissions prints the parts of application accounts that a backup doesn't contain. Those that were left out
// because of a failure are printed even with --quiet.
func warnOfOmissions(a *cmdutil.App, accounts []*backup.AccountContents) {
	isStreamMissing := false
	for _, account := range accounts {
		for _, omission := range account.Omitted {
			isStreamMissing = isStreamMissing || (omission.Failed && !omission.Partial && omission.Stream != "" && omission.Consumer == "")
			if omission.Failed {
				a.WarnAlways("not in the backup: %s", omission.Describe(account.Account))
			} else {
				a.Infof("not in the backup: %s", omission.Describe(account.Account))
			}
		}
	}

	if isStreamMissing {
		a.WarnAlways("if a stream stays unavailable while all nodes are running, save its messages as described under " +
			"\"All replicas of a stream have stopped\" in: unibusctl help stream-failures")
	}
}

func describeStream(account bus.AppAccount, s backup.StreamContents) string {
	return fmt.Sprintf("account %s: stream %s: %d messages, %d consumers", account, s.Stream, s.Messages, s.Consumers)
}

// listSavedStreams prints a line for each application stream in a backup, except with --json.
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

// printRestoredStreams prints what a restore did with each application stream, and warns about anything that the
// operator still has to restore or check.
func printRestoredStreams(a *cmdutil.App, report backup.Report) {
	for _, s := range report.Streams {
		a.Printf("%s", describeRestoredStream(s, report.DryRun))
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

// describeRestoredStream returns the line that reports a restore's result for one stream.
func describeRestoredStream(s *backup.StreamReport, isDryRun bool) string {
	result := describeStreamResult(s, isDryRun)
	if s.Action != backup.ActionSame {
		return fmt.Sprintf("%s %s", describeStream(s.Account, s.StreamContents), result)
	}

	// The stream already existed with the same contents, so say what was compared.
	return fmt.Sprintf("account %s: stream %s: its %d messages are %s. Compared: each message, and the names of %d consumers",
		s.Account, s.Stream, s.Messages, result, s.Consumers)
}

// describeStreamResult says what a restore did with a stream, such as "written as COPY, read back" or "skipped:
// REASON". If the stream's messages weren't all read back (s.Verified), s.Reason is appended instead.
func describeStreamResult(s *backup.StreamReport, isDryRun bool) string {
	asSuffix := ""
	if s.As != "" {
		asSuffix = " as " + s.As
	}

	switch {
	case s.Action == backup.ActionSame && s.Verified:
		return "there already" + asSuffix
	case s.Action == backup.ActionSame:
		return "there already" + asSuffix + "; " + s.Reason
	case s.Action == backup.ActionSkip:
		return "skipped: " + s.Reason
	case s.Action == backup.ActionFail:
		return "failed: " + s.Reason
	case isDryRun:
		return "would be written" + asSuffix
	case s.Verified:
		return "written" + asSuffix + ", read back"
	}
	return "written" + asSuffix + "; " + s.Reason
}
