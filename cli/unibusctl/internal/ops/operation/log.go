package operation

import (
	"context"
	"crypto/rand"
	"fmt"
	"path/filepath"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/control/admin"
	"unibus.internal/internal/control/record"
)

const (
	// writeTimeout limits a write to the audit log. It is longer than the elections that follow the loss of a node.
	writeTimeout = 30 * time.Second
	// optionalWriteTimeout is how long a repair waits for an audit log that may have no quorum.
	optionalWriteTimeout = 3 * time.Second
)

// Log writes changes to nodes to the audit log. It opens a new connection for each write, because the servers may
// restart in between.
type Log struct {
	Console dialog.Session
	Reach   nodes.Reach
	Open    func(context.Context, nodes.Reach) (*admin.Live, error)
	Key     func() (bus.UserKey, error) // returns the public key of the operator's identity
}

// At returns a copy of l that connects to the cluster at reach, or nil if l is nil.
func (l *Log) At(reach nodes.Reach) *Log {
	if l == nil {
		return nil
	}
	moved := *l
	moved.Reach = reach
	return &moved
}

// Operator describes who runs the command: their local USER@HOST, and also their unibus username if they have an
// identity and the cluster can be asked about it.
func (l *Log) Operator(ctx context.Context) string {
	if l == nil {
		return remote.Operator()
	}
	if _, err := l.Key(); err != nil { // the operator has no identity
		return remote.Operator()
	}

	live, err := l.open(ctx)
	if err != nil {
		return remote.Operator()
	}
	defer live.Close()
	return l.operatorIn(live)
}

// operatorIn returns the operator's local USER@HOST, preceded by their unibus username if live knows their key.
func (l *Log) operatorIn(live *admin.Live) string {
	if key, err := l.Key(); err == nil {
		if user, _, ok := live.View.State().User(key); ok {
			return fmt.Sprintf("%s (%s)", user.Handle, remote.Operator())
		}
	}
	return remote.Operator()
}

// Record calls act, and audits it. For each of the plan's changes, it writes an "attempt" entry before the call and an
// "outcome" entry after it. A failure to write the attempts prevents the call only if plan.NeedsAudit is set.
//
// Run calls Record for each operation. The code that runs local clusters calls it directly.
func (l *Log) Record(ctx context.Context, action string, plan Plan, act func() error) error {
	if l == nil || len(plan.Changes) == 0 {
		return act()
	}

	timeout := optionalWriteTimeout
	if plan.NeedsAudit {
		timeout = writeTimeout
	}
	entry := bus.AuditEntry{Kind: bus.AuditAttempt, Action: action, Request: strings.ToLower(rand.Text()[:12])} // the random prefix pairs each attempt with its outcome
	if err := l.write(ctx, timeout, entry, plan.Changes); err != nil && plan.NeedsAudit {
		return bus.E(bus.Unavailable, "the audit log cannot be written, so nothing was changed: %w", err).
			WithHint("unibusctl cluster status. To install files while the audit log is unavailable: unibusctl deploy stage")
	}

	err := act()
	entry.Kind = bus.AuditOutcome
	switch {
	case err != nil:
		entry.Result = "failed"
	case plan.SkipsDownNode: // a node that is down hasn't got the changes
		entry.Result = "unproven"
	default:
		entry.Result = "ok"
	}

	// After a success, allow the longer timeout, because the servers may still be recovering from the change.
	if err == nil {
		timeout = writeTimeout
	}
	if err := l.write(context.WithoutCancel(ctx), timeout, entry, plan.Changes); err != nil {
		l.Console.WarnAlways("the outcome of this change could not be written to the audit log: %v", err)
	}
	return err
}

// write records an operator's changes in the audit log, one entry for each. entry is the template for them, and
// describes either the attempt or the outcome. Each copy gets its own request ID (entry.Request plus 0000, 0001, ...)
// and its own detail.
func (l *Log) write(ctx context.Context, timeout time.Duration, entry bus.AuditEntry, changes []string) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	live, err := l.open(ctx)
	if err != nil {
		return err
	}
	defer live.Close()

	requestPrefix := entry.Request

	// All operators share one key, so the actor is always "direct". The operator's name is unverified, and appears only
	// in the detail.
	entry.Actor = record.DirectActor
	entry.At = l.Console.Now().UTC()
	operator := l.operatorIn(live)
	for i, change := range changes {
		entry.Request = fmt.Sprintf("%s%04d", requestPrefix, i)
		entry.Detail = fmt.Sprintf("by %s: %s", operator, change)
		if entry.Kind == bus.AuditOutcome {
			// The outcome of an access change also belongs in a second audit stream, which has a longer retention. Only
			// RecordAsync writes to both streams. The deferred Close waits for it.
			live.Config.Audit.RecordAsync(entry)
		} else if err := live.Config.Audit.Record(ctx, entry); err != nil {
			return err
		}
	}
	return nil
}

// open connects to the cluster with the operator's key. If none is set, it looks for one next to the system account's
// key.
func (l *Log) open(ctx context.Context) (*admin.Live, error) {
	reach := l.Reach
	if reach.OpsSeed == "" { // some commands need only the sys seed
		reach.OpsSeed = filepath.Join(filepath.Dir(reach.SysSeed), "ops.nk")
	}
	return l.Open(ctx, reach)
}
