package backup

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/audit"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// auditLogWorld is a cluster whose audit log is backed up.
type auditLogWorld struct {
	*removalsWorld
	dir string
}

func startAuditLogWorld(t *testing.T) *auditLogWorld {
	w := &auditLogWorld{startRemovals(t), t.TempDir()}
	w.run(0, "", "backup key --out "+w.path("key"))
	return w
}

func (w *auditLogWorld) path(name string) string { return filepath.Join(w.dir, name) }

// backUp makes a full backup, and returns the arguments that read it.
func (w *auditLogWorld) backUp(name string) string {
	w.run(0, "audit_log", fmt.Sprintf("--direct backup create --out %s --recipients-file %s.pub", w.path(name), w.path("key")))
	return fmt.Sprintf("%s --age-identity %s", w.path(name), w.path("key"))
}

// loseCluster replaces the cluster by an empty one with the same keys.
func (w *auditLogWorld) loseCluster() {
	w.loseStores(func() {
		for _, i := range w.Nodes() {
			team.EraseDisk(w.t, w.Cluster, i)
		}
	})
}

// wantRevocations checks how many revocations `audit list` shows with the given flags.
func (w *auditLogWorld) wantRevocations(want int, flags string) {
	w.t.Helper()
	var list struct{ Records []bus.AuditRecord }
	out := w.run(0, "", "--direct audit list --json --action user.revoke --kind outcome "+flags).Stdout
	team.NoError(w.t, json.Unmarshal([]byte(out), &list))
	if len(list.Records) != want {
		w.t.Errorf("audit list %s has %d revocations, want %d: %s", flags, len(list.Records), want, out)
	}
}

// The record of a revocation outlasts the loss of the cluster, twice, and the log verifies. A restore adds nothing to a log that
// has survived, and a restored log is no proof that the users are current. An export continues with the restored entries.
func TestRestoreKeepsAuditLog(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := startAuditLogWorld(t)
	exported := w.path("audit.jsonl")
	w.run(0, "", "--direct audit export --once "+exported)
	w.run(0, "", "--direct user revoke revoked --yes")
	first := w.backUp("first")
	w.run(0, "", "--direct user revoke removed --yes")
	w.run(0, "", fmt.Sprintf("--direct backup state --recipients-file %s.pub --exec cat>%s", w.path("key"), w.path("state")))

	w.run(0, "audit log: missing entries added: 0", "--direct restore --merge --yes "+first)
	w.wantRevocations(2, "")

	w.loseCluster()
	w.run(1, "--revoked none", "--direct restore --yes "+first)
	w.run(0, "audit log: missing entries to add", "--direct restore --dry-run "+first)
	w.wantRevocations(0, "")
	withState := "--direct restore --yes --revoked none --state-backup " + w.path("state") + " " + first
	w.run(0, "", withState)
	w.run(0, "audit log: missing entries added: 0", withState)
	w.wantRevocations(1, "")
	w.wantRevocations(2, "--access")
	w.WaitForLogin(w.people["stays"], w.Nodes()...)
	w.run(0, "", "audit verify")

	w.run(1, "was replaced", "--direct audit export --once "+exported)
	text, err := os.ReadFile(exported)
	team.NoError(t, err)
	if n := bytes.Count(text, []byte(`"action":"user.revoke"`)); n != 2 {
		t.Errorf("the export has %d entries for the revocation that it had missed, want the attempt and the outcome", n)
	}

	w.run(0, "", "--direct user revoke suspended --yes")
	second := w.backUp("second")
	w.run(0, "the restored audit log is intact", "backup drill --nats-server "+filepath.Join(w.Bin, "nats-server")+" "+second)

	// The users are lost, and so are the nodes' state backups. Only the log from the backup is left.
	w.loseCluster()
	w.run(0, "", "--direct restore --yes --revoked none "+second)
	w.wantRevocations(2, "")
	w.wantRevocations(3, "--access")
	w.run(0, "", "audit verify")
	team.NoError(t, w.DeleteStream("KV_UNIBUS_users"))
	w.run(0, "", "--direct cluster repair users --empty --yes")
	name := filepath.Base(team.NodeStateFiles(t, w.Cluster, 1)[0])
	w.run(1, "--revoked none", "--direct restore --yes --merge --ignore-backup "+name+" "+second)
}

// A saved copy of the users can give any access, so a repair loads it only once the audit log has recorded the attempt.
func TestRepairFromCopyNeedsAuditLog(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := startAuditLogWorld(t)
	team.EditStream(t, w.Ops(), "KV_UNIBUS_users", team.SealStream)
	w.run(0, "", "--direct cluster repair users --yes --save "+w.path("users"))
	w.WaitHealthy(time.Minute)

	team.EditStream(t, w.Ops(), stream.Audit, team.SealStream)
	team.NoError(t, w.DeleteStream("KV_UNIBUS_users"))
	fromCopy := "--direct cluster repair users --yes --revoked none --from " + w.path("users")
	w.run(3, "cluster repair audit", fromCopy)
	w.run(0, "", "--direct cluster repair audit --yes --save "+w.path("audit"))
	w.run(0, "", fromCopy)
	w.WaitForLogin(w.people["stays"], w.Nodes()...)
	w.run(0, "from a saved copy", "--direct audit list --action cluster.repair --json")
	w.run(0, "", "--direct audit verify")
}

// fillLog writes logins that are eight days old, until the main audit stream has dropped its first entries.
func (w *auditLogWorld) fillLog() {
	longAgo := func() time.Time { return time.Now().Add(-8 * 24 * time.Hour) }
	writer := audit.NewWriter(audit.Config{Conn: w.Ops(), Instance: "filler", Now: longAgo})
	ctx, stop := context.WithCancel(w.t.Context())
	var running sync.WaitGroup
	running.Go(func() { writer.Run(ctx) })
	defer running.Wait()
	defer stop()

	entry := bus.AuditEntry{Kind: bus.AuditNode, Action: "node.back", Result: "ok", Detail: strings.Repeat("x", 200)}
	for firstSeq := uint64(1); firstSeq < 500; {
		for range 2000 {
			writer.RecordAsync(entry)
		}
		recordCtx, cancel := context.WithTimeout(ctx, cluster.Patience)
		team.NoError(w.t, writer.Record(recordCtx, entry))
		cancel()

		log, err := stream.JetStream(w.Ops()).Stream(ctx, stream.Audit)
		team.NoError(w.t, err)
		firstSeq = log.CachedInfo().State.FirstSeq
	}
}

// measure runs a command that must succeed, logs its time and memory, and returns its output.
func (w *auditLogWorld) measure(line string) string {
	w.t.Helper()
	const maxMemoryMiB = 256
	cmd := w.CLICommand(nil, strings.Fields(line)...)
	started := time.Now()
	out, err := cmd.CombinedOutput()
	if err != nil {
		w.t.Fatalf("unibusctl %s: %v\n%s", line, err, out)
	}

	memoryMiB := cmd.ProcessState.SysUsage().(*syscall.Rusage).Maxrss >> 10
	w.t.Logf("%.30s: %s, %s of CPU, %d MiB", line, time.Since(started).Round(time.Second), cmd.ProcessState.UserTime().Round(time.Second), memoryMiB)
	if memoryMiB > maxMemoryMiB {
		w.t.Errorf("unibusctl %s needs %d MiB", line, memoryMiB)
	}
	return string(out)
}

// A full audit log still verifies after a repair. It is backed up and restored in little memory, and pushes out nothing that the new
// cluster has written. With UNIBUS_FULL=1, the log has its real size.
func TestFullAuditLogIsRestored(t *testing.T) {
	tier.Long(t, tier.Heavy)
	t.Parallel()
	w := startAuditLogWorld(t)
	shrink := func() {
		if !cluster.Full {
			team.SetStreamMaxBytes(t, w.Ops(), stream.Audit, 8<<20)
		}
	}
	shrink()
	w.fillLog()
	w.run(0, "", "--direct user revoke revoked --yes")
	w.measure(fmt.Sprintf("--direct backup create --out %s --recipients-file %s.pub", w.path("full"), w.path("key")))

	team.EditStream(t, w.Ops(), stream.Audit, team.SealStream)
	w.measure("--direct cluster repair audit --yes --save " + w.path("copy"))
	shrink()
	w.WaitHealthy(time.Minute)
	w.measure("--direct audit verify")

	w.loseCluster()
	shrink()
	if out := w.measure(fmt.Sprintf("--direct restore --yes --revoked none %s --age-identity %s", w.path("full"), w.path("key"))); !strings.Contains(out, "no longer fit") {
		t.Errorf("the restore doesn't mention the entries that it left out:\n%s", out)
	}
	var verified struct{ Report bus.AuditReport }
	team.NoError(t, json.Unmarshal([]byte(w.measure("--direct --json --quiet audit verify")), &verified))
	if report := verified.Report; !report.OK || report.FirstSeq != 1 {
		t.Errorf("the log begins at sequence %d, with the findings %+v", report.FirstSeq, report.Findings)
	}
	w.wantRevocations(1, "")
}
