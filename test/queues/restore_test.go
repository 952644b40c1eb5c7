package queues

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// deduplicatingCommand follows the guide, and uses UNIBUS_SEQ as an idempotency key. It logs the name of each job that it runs.
const deduplicatingCommand = `test -e seen-$UNIBUS_SEQ && exit 0; cut -d' ' -f1 >>done && touch seen-$UNIBUS_SEQ`

// jobPublishers keep publishing big jobs to the room "jobs", whatever happens to the cluster.
type jobPublishers struct {
	stop func()

	mu           sync.Mutex
	acknowledged []string // the names of the jobs, in the order of their confirmations
	foundFull    int
}

// startPublishers starts a publisher for each topic.
func (w *world) startPublishers(t *testing.T, topics ...string) *jobPublishers {
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	p := &jobPublishers{stop: func() { cancel(); running.Wait() }}
	t.Cleanup(p.stop)

	environment := w.environment(w.writer)
	for _, topic := range topics {
		running.Go(func() {
			for n := 0; ctx.Err() == nil; n++ {
				name := fmt.Sprint(topic, n)
				output, err := w.CLICommand(environment, "pub", "jobs", bigJob(name), "--topic", topic).CombinedOutput()
				p.note(name, string(output), err)
				cluster.Wait(ctx, 100*time.Millisecond)
			}
		})
	}
	return p
}

func (p *jobPublishers) note(name, output string, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if err == nil {
		p.acknowledged = append(p.acknowledged, name)
	} else if strings.Contains(output, "the job room is full") {
		p.foundFull++
	}
}

func (p *jobPublishers) soFar() (acknowledged []string, foundFull int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Clone(p.acknowledged), p.foundFull
}

// waitUntilFull waits until the room rejects further jobs, and returns all that were acknowledged.
func (p *jobPublishers) waitUntilFull(t *testing.T) (acknowledged []string) {
	t.Helper()
	_, before := p.soFar()
	cluster.WaitFor(t, 5*time.Minute, "a full room", func() error {
		var foundFull int
		if acknowledged, foundFull = p.soFar(); foundFull < before+4 {
			return fmt.Errorf("it has taken %d jobs", len(acknowledged))
		}
		return nil
	})
	return acknowledged
}

// With live publishers and stopped workers, a job room fills up, is backed up, loses a node and is restored. Every
// acknowledged job in the backup runs, and so does every new one.
func TestFullJobRoomIsRestored(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	dir := t.TempDir()
	b := &backupWorld{
		world: newWorld(t, cluster.Options{Long: true}),
		file:  filepath.Join(dir, "nightly.backup"), key: filepath.Join(dir, "backup.key"),
	}
	b.addRoom("jobs", smallJobRoom)
	b.run(b.owner, 0, "", "queue", "create", "jobs", "slow")
	b.run(b.owner, 0, "", "queue", "create", "jobs", "urgent")
	work := func(queue string) *cliWorker {
		return b.startCLIWorker(b.writer, dir, "jobs", queue, "--exec", deduplicatingCommand)
	}

	publishers := b.startPublishers(t, "slow", "urgent")
	inBackup := publishers.waitUntilFull(t)
	b.run(b.Admin, 0, "", "backup", "key", "--out", b.key)
	b.run(b.Admin, 0, "consumers 2", "backup", "create", "--membership-seed", b.Seed("membership-ctrl"),
		"--out", b.file, "--recipients-file", b.key+".pub")

	// Without the node, one queue gets a worker for a while. It remembers sequence numbers that the backup knows nothing of.
	b.Kill(3)
	early := work("urgent")
	cluster.WaitFor(t, 5*time.Minute, "a job from after the backup to run", func() error {
		if done := readLines(dir, "done"); len(without(done, inBackup)) == 0 {
			return fmt.Errorf("only %q have run", done)
		}
		return nil
	})
	check(t, early.Process.Signal(syscall.SIGTERM))
	early.wantExit(t, 130, "")

	b.loseAllNodes(t)
	beforeRestore, _ := publishers.soFar()
	b.restore("room jobs: 2 consumers written", "--revoked", "none")
	b.WaitForLogin(b.writer, b.Nodes()...)
	publishers.waitUntilFull(t)

	// Twice as many jobs as the room holds pass through it.
	work("slow")
	work("urgent")
	cluster.WaitFor(t, 5*time.Minute, "new jobs", func() error {
		if all, _ := publishers.soFar(); len(all)-len(beforeRestore) < 2*len(inBackup) {
			return fmt.Errorf("the restored room has taken %d", len(all)-len(beforeRestore))
		}
		return nil
	})
	publishers.stop()

	all, _ := publishers.soFar()
	afterRestore := all[len(beforeRestore):]
	cluster.WaitFor(t, time.Minute, "every job to run", func() error {
		if missing := without(slices.Concat(inBackup, afterRestore), readLines(dir, "done")); len(missing) > 0 {
			return fmt.Errorf("these acknowledged jobs have not run: %q", missing)
		}
		return nil
	})
	t.Logf("all %d jobs of the backup have run, and all %d new ones", len(inBackup), len(afterRestore))
}

// loseAllNodes restarts the cluster with empty stores.
func (b *backupWorld) loseAllNodes(t *testing.T) {
	for _, node := range b.Nodes() {
		b.Kill(node)
	}
	for _, node := range b.Nodes() {
		check(t, os.RemoveAll(filepath.Dir(b.StoreDir(node))))
	}
	for _, node := range b.Nodes() {
		b.StartNode(node)
	}
	b.WaitHealthy(90 * time.Second)
}

func without(names, others []string) []string {
	return slices.DeleteFunc(slices.Clone(names), func(name string) bool { return slices.Contains(others, name) })
}
