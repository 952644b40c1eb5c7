package operation

import (
	"context"
	"crypto/rand"
	"fmt"
	"path/filepath"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/admin"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/term"
)

const (
	// writeTimeout outlasts the elections that follow the loss of a node.
	writeTimeout = 30 * time.Second
	// optionalWriteTimeout is how long a repair waits for an audit log that may have no quorum.
	optionalWriteTimeout = 3 * time.Second
)

// Log writes the changes of nodes to the audit log. It connects for each write, because the servers restart in between.
type Log struct {
	Console *term.Console
	Reach   nodes.Reach
	Open    func(context.Context, nodes.Reach) (*admin.Live, error)
	Key     func() (bus.UserKey, error) // of the operator's identity
}

// At returns the log of the cluster at reach, or nil if l is nil.
func (l *Log) At(reach nodes.Reach) *Log {
	if l == nil {
		return nil
	}
	moved := *l
	moved.Reach = reach
	return &moved
}

// Operator returns the operator's login, and their handle if the cluster knows their identity.
func (l *Log) Operator(ctx context.Context) string {
	if l == nil {
		return remote.Operator()
	}
	if _, err := l.Key(); err != nil {
		return remote.Operator()
	}
	live, err := l.open(ctx)
	if err != nil {
		return remote.Operator()
	}
	defer live.Close()
	return l.operatorIn(live)
}

func (l *Log) operatorIn(live *admin.Live) string {
	if key, err := l.Key(); err == nil {
		if user, _, ok := live.View.State().User(key); ok {
			return fmt.Sprintf("%s (%s)", user.Handle, remote.Operator())
		}
	}
	return remote.Operator()
}

// Record calls act between the attempts and the outcomes of a plan's changes. Run does that for each operation; the engine of
// local clusters calls it itself.
func (l *Log) Record(ctx context.Context, action string, plan Plan, act func() error) error {
	if l == nil || len(plan.Changes) == 0 {
		return act()
	}
	timeout := optionalWriteTimeout
	if plan.NeedsAudit {
		timeout = writeTimeout
	}
	entry := bus.AuditEntry{Kind: bus.AuditAttempt, Action: action, Request: strings.ToLower(rand.Text()[:12])}
	if err := l.write(ctx, timeout, entry, plan.Changes); err != nil && plan.NeedsAudit {
		return bus.E(bus.Unavailable, "the audit log cannot be written, so nothing was changed: %w", err).
			WithHint("unibusctl cluster status. To install files while the audit log is unavailable: unibusctl deploy stage")
	}
	err := act()
	entry.Kind = bus.AuditOutcome
	switch {
	case err != nil:
		entry.Result = "failed"
	case plan.IsUnproven:
		entry.Result = "unproven"
	default:
		entry.Result = "ok"
	}
	if err == nil { // the cluster may be coming back
		timeout = writeTimeout
	}
	if err := l.write(context.WithoutCancel(ctx), timeout, entry, plan.Changes); err != nil {
		l.Console.WarnAlways("the outcome of this change could not be written to the audit log: %v", err)
	}
	return err
}

// write stores an entry for each change. Its actor is the ops seed: the operator's name is their own claim, and so only a detail.
func (l *Log) write(ctx context.Context, timeout time.Duration, entry bus.AuditEntry, changes []string) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	live, err := l.open(ctx)
	if err != nil {
		return err
	}
	defer live.Close()
	request := entry.Request
	entry.Actor = admin.Direct
	entry.At = l.Console.Now().UTC()
	operator := l.operatorIn(live)
	for i, change := range changes {
		entry.Request = fmt.Sprintf("%s%04d", request, i)
		entry.Detail = fmt.Sprintf("by %s: %s", operator, change)
		if entry.Kind == bus.AuditOutcome {
			live.Config.Audit.RecordAsync(entry) // only this also reaches the log of access; Close waits for it
		} else if err := live.Config.Audit.Record(ctx, entry); err != nil {
			return err
		}
	}
	return nil
}

func (l *Log) open(ctx context.Context) (*admin.Live, error) {
	reach := l.Reach
	if reach.OpsSeed == "" { // some commands need only the sys seed
		reach.OpsSeed = filepath.Join(filepath.Dir(reach.SysSeed), "ops.nk")
	}
	return l.Open(ctx, reach)
}
