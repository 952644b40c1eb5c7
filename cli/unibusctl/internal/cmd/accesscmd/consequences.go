package accesscmd

import (
	"context"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/consequence"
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
	cmdutil.PrintNotes(a, consequences)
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
	var ended bus.Credentials
	_ = a.WithBackend(ctx, previewTimeout, func(ctx context.Context, b cmdutil.Backend) error {
		before, err := b.UserAccess(ctx, user)
		ended = consequence.Predict(before, edit, cmdutil.ClusterNow(a)).Ended
		return err
	})

	if len(ended.Tokens)+len(ended.Workloads) == 0 {
		return nil
	}
	cmdutil.PrintNotes(a, bus.Consequences{Ended: ended})
	return a.Confirm(question)
}

// omitKnownCredentials removes from a preview the credentials that the user knows and that stay valid. It is for
// changes that do not off-board a user, and for those whose result lists only some of these credentials.
func omitKnownCredentials(c *bus.Consequences) { c.Left = bus.Credentials{} }

// omitHooks removes from a preview the hooks that the user has seen, for a command that prints them itself.
func omitHooks(c *bus.Consequences) {
	c.Left.Hooks = slices.DeleteFunc(c.Left.Hooks, isSeenDirectly)
	c.Ended.Hooks = nil
}

// showHooksAsRevoked adjusts a preview for "user revoke --hooks". That command revokes the webhooks and read tokens
// whose secret the user has seen directly, so they move from the credentials that stay valid (c.Left) to those that end
// (c.Ended).
func showHooksAsRevoked(c *bus.Consequences) {
	for _, h := range c.Left.Hooks {
		if isSeenDirectly(h) {
			c.Ended.Hooks = append(c.Ended.Hooks, h)
		}
	}
	c.Left.Hooks = slices.DeleteFunc(c.Left.Hooks, isSeenDirectly)

	// A revoked read token can't be renewed. Clear Reads, so that it is described like any other hook, without the
	// advice to renew it.
	for i := range c.Ended.Hooks {
		c.Ended.Hooks[i].Reads = false
	}
}

func isSeenDirectly(h bus.HookInfo) bool { return h.SeenThrough == "" }
