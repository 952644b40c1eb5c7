package opscmd

import (
	"context"
	"crypto/rand"
	"fmt"
	"path/filepath"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/admin"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/ops/deploy"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/ops/rollout"
)

// changeLog writes the changes of one command to the audit log. It connects each time, because the servers restart in between.
type changeLog struct {
	*cmdutil.App
	reach   nodes.Reach
	action  string
	request string
}

// nameOperator returns the operator's login, and their handle if the cluster knows their identity.
func (l *changeLog) nameOperator(ctx context.Context) string {
	if !l.HasIdentity() {
		return remote.Operator()
	}
	live, err := l.OpenPatiently(ctx, l.reach)
	if err != nil {
		return remote.Operator()
	}
	defer live.Close()
	return l.operatorIn(live)
}

func (l *changeLog) operatorIn(live *admin.Live) string {
	if key, err := cmdutil.OwnKey(l.App); err == nil {
		if user, _, ok := live.View.State().User(key); ok {
			return fmt.Sprintf("%s (%s)", user.Handle, remote.Operator())
		}
	}
	return remote.Operator()
}

func (l *changeLog) recordAttempts(ctx context.Context, changes []string) error {
	return l.write(ctx, bus.AuditEntry{Kind: bus.AuditAttempt}, changes)
}

// recordOutcomes only warns if it fails, because the changes are made. result is one of bus.AuditResults.
func (l *changeLog) recordOutcomes(ctx context.Context, changes []string, result string) {
	if err := l.write(context.WithoutCancel(ctx), bus.AuditEntry{Kind: bus.AuditOutcome, Result: result}, changes); err != nil {
		l.WarnAlways("the outcome of this change could not be written to the audit log: %v", err)
	}
}

// write stores an entry for each change. Its actor is the ops seed: the operator's name is their own claim, and so only a detail.
func (l *changeLog) write(ctx context.Context, entry bus.AuditEntry, changes []string) error {
	if len(changes) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, cmdutil.ChangeLogTimeout)
	defer cancel()
	live, err := l.OpenPatiently(ctx, l.reach)
	if err != nil {
		return err
	}
	defer live.Close()
	if l.request == "" {
		l.request = strings.ToLower(rand.Text()[:12])
	}
	entry.Action = l.action
	entry.Actor = admin.Direct
	entry.At = l.Now().UTC()
	operator := l.operatorIn(live)
	for i, change := range changes {
		entry.Request = fmt.Sprintf("%s%04d", l.request, i)
		entry.Detail = fmt.Sprintf("by %s: %s", operator, change)
		if entry.Kind == bus.AuditOutcome {
			live.Config.Audit.RecordAsync(entry) // only this also reaches the log of access; Close waits for it
		} else if err := live.Config.Audit.Record(ctx, entry); err != nil {
			return err
		}
	}
	return nil
}

// auditChanges writes changes that have been made to the audit log, and warns if it cannot.
func auditChanges(ctx context.Context, a *cmdutil.App, f clusterFiles, action string, changes ...string) {
	inv, _, err := f.ReadFiles()
	if err != nil {
		a.WarnAlways("this change could not be written to the audit log: %v", err)
		return
	}
	log := changeLog{App: a, reach: f.reach(a, inv), action: action}
	log.recordOutcomes(ctx, changes, "ok")
}

// changeCertificates runs `pki renew` or `pki rotate-ca` like any other change of the nodes: locked, guarded, recorded and audited.
func changeCertificates(ctx context.Context, a *cmdutil.App, o rollout.CertificateOptions, change func(context.Context) error) error {
	if o.Access.Local != "" {
		return change(ctx)
	}
	inv, err := inventory.Read(o.Inventory)
	if err != nil {
		return err
	}
	log := changeLog{App: a, reach: o.Endpoints.ForInventory(inv), action: "cluster.pki"}
	log.reach.CA = o.Dir.CACert(pki.ClientCA)
	if log.reach.OpsSeed == "" {
		log.reach.OpsSeed = filepath.Join(filepath.Dir(log.reach.SysSeed), "ops.nk")
	}
	options := deploy.Options{
		Inventory: o.Inventory, SSHConfig: o.Access.SSHConfig, Operator: log.nameOperator(ctx),
		Audit: func(ctx context.Context, changes []string) { log.recordOutcomes(ctx, changes, "ok") },
	}
	return deploy.ChangeCertificates(ctx, &a.Console, options, o.Dir, change)
}
