package main

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/admin"
	"unibus.internal/bus/sys"
	"unibus.internal/cli/unibusctl/backup"
)

// accountLogin returns the way into the application accounts for the holder of seed, which is that of ops or membership-ctrl.
func accountLogin(a *app, live *admin.Live, seed string) backup.AccountLogin {
	return backup.AccountLogin{
		Declared: func(ctx context.Context) (map[string]sys.AppAccounts, error) {
			return backup.DeclaredAccounts(ctx, live.View)
		},
		Dial: func(ctx context.Context, account bus.AppAccount) (*nats.Conn, error) {
			return a.endpoints().DialForBackup(ctx, seed, account)
		},
	}
}

func runRestoreAccount(ctx context.Context, a *app, from backupSource, account bus.AppAccount, onlyStream string, o backup.Options) error {
	if err := requireDirect(a); err != nil {
		return err
	}
	r, err := openRestorableBackup(a, from)
	if err != nil {
		return err
	}
	defer r.Close()
	if !o.DryRun {
		question := fmt.Sprintf("bring back streams that account %s had at %s? Its users can read them again",
			account, r.CreatedAt.UTC().Format(time.RFC3339))
		if err := a.Confirm(question); err != nil {
			return err
		}
	}
	return withRawState(ctx, a, restoreTimeout, a.endpoints().DialOps, "", func(ctx context.Context, live *admin.Live, _ *backup.Rooms) error {
		o.Accounts.Login = accountLogin(a, live, a.settings.opsSeed)
		v, err := r.RestoreAccount(ctx, live, account, onlyStream, o, a.Infof)
		if err != nil {
			return err
		}
		if a.JSON {
			return cmp.Or(a.Print(v, nil), v.StreamsError())
		}
		printStreams(a, v)
		if v.DryRun {
			return a.Printf("dry run: nothing was written")
		}
		return v.StreamsError()
	})
}

// warnOfOmissions names what a backup lacks. A failure is printed even with --quiet.
func warnOfOmissions(a *app, accounts []*backup.AccountContents) {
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

func listSavedStreams(a *app, accounts []*backup.AccountContents) {
	if a.JSON {
		return
	}
	for _, account := range accounts {
		for _, s := range account.Streams {
			a.Printf("%s", describeStream(account.Account, s))
		}
	}
}

func printStreams(a *app, report backup.Report) {
	for _, s := range report.Streams {
		a.Printf("%s %s", describeStream(s.Account, s.StreamContents), describeStreamResult(s, report.DryRun))
	}
	for _, o := range report.Omitted {
		a.Printf("not in the backup: %s", o.Describe(o.Account))
	}
}

func describeStreamResult(s *backup.StreamReport, isDryRun bool) string {
	switch {
	case s.Action == backup.ActionSame:
		return "there already"
	case s.Action == backup.ActionSkip:
		return "skipped: " + s.Reason
	case s.Action == backup.ActionFail:
		return "failed: " + s.Reason
	case isDryRun:
		return "would be written"
	case s.Verified:
		return "written, read back"
	}
	return "written; " + s.Reason
}
