package accesscmd

import (
	"cmp"
	"context"
	"errors"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/lists"
	"unibus.internal/cli/unibusctl/internal/access/consequence"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
)

// previewChange prints the side effects that edit would have on user, such as tokens that stop working. adjust, if not
// nil, can filter them first. A failure is at most a warning, because the change itself must stay possible.
func previewChange(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, user string, edit consequence.Edit, adjust func(*bus.Consequences)) {
	before, err := b.UserAccess(ctx, user)
	if err != nil {
		warnOfFailedPreview(a, err)
		return
	}

	consequences := consequence.Predict(before, edit, cmdutil.ClusterNow(a))
	if adjust != nil {
		adjust(&consequences)
	}
	printPreview(ctx, a, b, before.User.NKey, consequences)
}

func warnOfFailedPreview(a *cmdutil.App, err error) {
	if code := bus.CodeOf(err); code != bus.NotFound && code != bus.Forbidden { // the change itself will report these
		a.Infof("WARNING: could not determine which logins and other access this change affects: %v", err)
	}
}

// printPreview prints the predicted consequences of a change for user, and who is using the logins that would end.
func printPreview(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, user string, c bus.Consequences) {
	cmdutil.PrintNotes(a, c)
	fillLastUse(ctx, b, user, c.Ended.Tokens)
	printLoginsInUse(ctx, a, b, bus.ConnectionQuery{User: user}, c.Ended)
}

// previewBeforePrompt prints the side effects that edit would have on user, if the command is about to ask a person for
// confirmation. adjust, if not nil, can filter them first.
func previewBeforePrompt(ctx context.Context, a *cmdutil.App, user string, edit consequence.Edit, adjust func(*bus.Consequences)) {
	beforePrompt(ctx, a, func(ctx context.Context, b cmdutil.Backend) error {
		previewChange(ctx, a, b, user, edit, adjust)
		return nil
	})
}

// beforePrompt calls preview if the command is about to ask a person for confirmation. With --yes it makes no request, so
// it cannot hold up the change. It ignores errors, which the change itself reports.
func beforePrompt(ctx context.Context, a *cmdutil.App, preview func(context.Context, cmdutil.Backend) error) {
	if !a.Yes && a.CanConfirm() {
		_ = a.ReadBackend(ctx, preview)
	}
}

// previewAccountRevoke is previewBeforePrompt for "account revoke". An owner can't read all of a user's access, so they get
// the logins that end from the account's own lists.
func previewAccountRevoke(ctx context.Context, a *cmdutil.App, account bus.AppAccount, user string) {
	beforePrompt(ctx, a, func(ctx context.Context, b cmdutil.Backend) error {
		c, err := readCaller(ctx, a, b)
		if err != nil {
			return err
		}
		if !c.actsAsOwnerOf(account) {
			previewChange(ctx, a, b, user, consequence.RevokeAccount(account), omitKnownCredentials)
			return nil
		}

		tokens, tokensErr := b.FindLoginTokens(ctx, bus.LoginTokenQuery{Account: account, User: user})
		workloads, workloadsErr := b.FindWorkloadLogins(ctx, bus.WorkloadQuery{Account: account, User: user})
		if err := cmp.Or(tokensErr, workloadsErr); err != nil {
			warnOfFailedPreview(a, err)
			return nil
		}
		ended := bus.Credentials{
			Tokens:    lists.Filter(tokens, func(t bus.LoginTokenInfo) bool { return t.Ended == "" }),
			Workloads: lists.Filter(workloads, func(w bus.WorkloadInfo) bool { return w.Ended == "" }),
		}
		cmdutil.PrintNotes(a, bus.Consequences{Ended: ended})
		printLoginsInUse(ctx, a, b, bus.ConnectionQuery{Account: account, User: user}, ended)
		return nil
	})
}

// warnAndConfirm prints a warning about a change that is yet to be made, and lets a person decide.
func warnAndConfirm(a *cmdutil.App, warning, question string) error {
	a.Infof("WARNING: %s.", warning)
	if !cmdutil.IsAttended(a) {
		return nil
	}
	return a.Confirm(question)
}

// previewTimeout keeps a slow node from holding up a suspension.
const previewTimeout = 2 * time.Second

// confirmEndedCredentials asks for confirmation if a reversible change, which edit simulates, would permanently end some of
// user's tokens, workload logins or invites, or if that can't be checked. It asks only a person at a terminal. A script
// learns of them from the result.
func confirmEndedCredentials(ctx context.Context, a *cmdutil.App, user string, edit consequence.Edit, question string) error {
	if !cmdutil.IsAttended(a) {
		return nil
	}

	endsCredentials := false
	err := a.WithBackend(ctx, previewTimeout, func(ctx context.Context, b cmdutil.Backend) error {
		before, err := b.UserAccess(ctx, user)
		if err != nil {
			return err
		}
		ended := consequence.Predict(before, edit, cmdutil.ClusterNow(a)).Ended
		endsCredentials = consequence.CountEnded(ended) != ""
		if endsCredentials {
			printPreview(ctx, a, b, before.User.NKey, bus.Consequences{Ended: ended})
		}
		return nil
	})

	switch {
	case bus.CodeOf(err) == bus.Unavailable, errors.Is(err, context.DeadlineExceeded): // the change itself reports any other error
		return warnAndConfirm(a, "couldn't check whether this permanently ends any tokens or invites", "continue?")
	case endsCredentials:
		return a.Confirm(question)
	}
	return nil
}

// omitKnownCredentials removes from a preview the credentials that the user knows and that stay valid. It is for
// changes that do not off-board a user, and for those whose result lists only some of these credentials.
func omitKnownCredentials(c *bus.Consequences) { c.Left = bus.Credentials{} }
