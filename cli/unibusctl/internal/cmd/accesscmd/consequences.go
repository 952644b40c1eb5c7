package accesscmd

import (
	"context"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/consequence"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
)

// previewChange prints the side effects that edit would have on user, such as tokens that stop working. adjust, if not
// nil, can filter them first. A failure is at most a warning, because the change itself must stay possible.
func previewChange(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, user string, edit consequence.Edit, adjust func(*bus.Consequences)) {
	before, err := b.UserAccess(ctx, user)
	switch code := bus.CodeOf(err); {
	case code == bus.NotFound || code == bus.Forbidden: // the change itself will report this
		return
	case err != nil:
		a.Infof("WARNING: could not determine which logins and other access this change affects: %v", err)
		return
	}

	consequences := consequence.Predict(before, edit, cmdutil.ClusterNow(a))
	if adjust != nil {
		adjust(&consequences)
	}
	printPreview(ctx, a, b, before.User.NKey, consequences)
}

// printPreview prints the predicted consequences of a change for user, and who is using the logins that would end.
func printPreview(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, user string, c bus.Consequences) {
	cmdutil.PrintNotes(a, c)
	fillLastUse(ctx, b, user, c.Ended.Tokens)
	printLoginsInUse(ctx, a, b, bus.ConnectionQuery{User: user}, c.Ended)
}

// previewBeforePrompt prints the side effects that edit would have on user, if the command is about to ask a person for
// confirmation. adjust, if not nil, can filter them first. With --yes it makes no request, so it cannot hold up the
// change.
func previewBeforePrompt(ctx context.Context, a *cmdutil.App, user string, edit consequence.Edit, adjust func(*bus.Consequences)) {
	if a.Yes || !a.CanConfirm() {
		return
	}
	_ = a.ReadBackend(ctx, func(ctx context.Context, b cmdutil.Backend) error { // if the backend doesn't open, the change itself reports that
		previewChange(ctx, a, b, user, edit, adjust)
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

// confirmEndedLogins asks for confirmation if a reversible change, which edit simulates, would permanently end some of
// user's login tokens or workload logins. It asks only a person at a terminal. A script learns of them from the result.
func confirmEndedLogins(ctx context.Context, a *cmdutil.App, user string, edit consequence.Edit, question string) error {
	if !cmdutil.IsAttended(a) {
		return nil
	}

	// Ignore errors here. The change itself reports its own.
	endsLogins := false
	_ = a.WithBackend(ctx, previewTimeout, func(ctx context.Context, b cmdutil.Backend) error {
		before, err := b.UserAccess(ctx, user)
		ended := consequence.Predict(before, edit, cmdutil.ClusterNow(a)).Ended
		endsLogins = len(ended.Tokens)+len(ended.Workloads) > 0
		if endsLogins {
			printPreview(ctx, a, b, before.User.NKey, bus.Consequences{Ended: ended})
		}
		return err
	})

	if !endsLogins {
		return nil
	}
	return a.Confirm(question)
}

// omitKnownCredentials removes from a preview the credentials that the user knows and that stay valid. It is for
// changes that do not off-board a user, and for those whose result lists only some of these credentials.
func omitKnownCredentials(c *bus.Consequences) { c.Left = bus.Credentials{} }
