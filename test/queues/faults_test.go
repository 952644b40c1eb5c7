package queues

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// workload is one queue with a worker of each kind. Jobs that begin with "bad" fail.
type workload struct {
	*world
	room  *sdk.Room
	queue *sdk.Queue
	dir   string // of the worker of unibusctl

	good, bad []string // the jobs that were published

	mu   sync.Mutex
	done map[string][]string // the finished jobs of the workers in this process
}

const workloadCommand = `job=$(cat); case $job in bad*) exit 1;; esac; echo $job >>done`

func (w *workload) finish(worker string, job []byte) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.done[worker] = append(w.done[worker], string(job))
}

// finished returns the finished jobs of each worker.
func (w *workload) finished() map[string][]string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return map[string][]string{"sdk": slices.Clone(w.done["sdk"]), "stock": slices.Clone(w.done["stock"]), "cli": readLines(w.dir, "done")}
}

func (w *workload) startWorkers(t *testing.T) {
	queue := must(w.OpenRoom(t, w.writer, "jobs").Queue(timeout(t), "work"))(t)
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	running.Go(func() {
		err := queue.Consume(t.Context(), sdk.ConsumeOptions{}, func(job *sdk.Job) {
			if strings.HasPrefix(string(job.Data), "bad") {
				_ = job.Nak(t.Context()) // after an error the job is redelivered
				return
			}
			w.finish("sdk", job.Data)
			_ = job.Ack(t.Context())
		})
		if err != nil {
			t.Errorf("the worker of the SDK has ended: %v", err)
		}
	})
	stock := w.AddUser("stock")
	w.Join("jobs", stock, bus.Writer)
	consumer := must(w.stock(stock).Consumer(timeout(t), "ROOM_jobs", "shared-work"))(t)
	t.Cleanup(must(consumer.Consume(func(m jetstream.Msg) {
		if strings.HasPrefix(string(m.Data()), "bad") {
			_ = m.Nak()
			return
		}
		w.finish("stock", m.Data())
		_ = m.Ack()
	}, jetstream.PullMaxMessages(1), jetstream.PullExpiry(2*time.Second)))(t).Stop)
	w.startCLIWorker(w.writer, w.dir, "jobs", "work", "--retry-delay", "10ms", "--exec", workloadCommand)
}

// during publishes jobs from before a fault until each worker has finished one after it, and then checks that all are
// finished or dead letters.
func (w *workload) during(t *testing.T, name string, fault func()) {
	t.Helper()
	began := time.Now()
	ctx, stop := context.WithCancel(t.Context())
	var publisher sync.WaitGroup
	defer publisher.Wait()
	defer stop()
	publisher.Go(func() {
		for n := 0; ctx.Err() == nil; n++ {
			text, list := fmt.Sprint("job-", len(w.good)), &w.good
			if n%25 == 0 {
				text, list = fmt.Sprint("bad-", len(w.bad)), &w.bad
			}
			if _, err := w.room.Publish(timeout(t), "work", []byte(text)); err != nil {
				t.Errorf("%s: %v", name, err)
				return
			}
			*list = append(*list, text)
			cluster.Wait(ctx, 40*time.Millisecond)
		}
	})
	w.waitForAllWorkers(t, "before "+name)
	fault()
	w.waitForAllWorkers(t, "after "+name)
	stop()
	publisher.Wait()

	waitForQueue(t, w.queue, "the queue to be drained after "+name, isDrained)
	waitForDeadLetters(t, w.room, "work", w.bad...)
	f := w.finished()
	all := slices.Concat(f["sdk"], f["stock"], f["cli"])
	for _, job := range w.good {
		if !slices.Contains(all, job) {
			t.Fatalf("%s is lost after %s", job, name)
		}
	}
	t.Logf("%s, %s: %d jobs done in %d runs (SDK %d, nats.go %d, unibusctl %d), %d dead letters", name,
		time.Since(began).Round(time.Second), len(w.good), len(all), len(f["sdk"]), len(f["stock"]), len(f["cli"]), len(w.bad))
}

func (w *workload) waitForAllWorkers(t *testing.T, when string) {
	t.Helper()
	before := w.finished()
	cluster.WaitFor(t, 90*time.Second, "each worker to finish a job "+when, func() error {
		for worker, jobs := range w.finished() {
			if len(jobs) == len(before[worker]) {
				return fmt.Errorf("the worker %s has finished none", worker)
			}
		}
		return nil
	})
}

// No job is lost, and each bad one gets one dead letter, while workers of the SDK, unibusctl and nats.go share a queue through
// a crashed worker, a change of rights, a killed node and a rolling restart.
func TestQueueFaults(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	w := newWorld(t, cluster.Options{Long: true, Lease: cluster.ShortLease})
	l := &workload{world: w, room: w.addRoom("jobs", jobRoom), dir: t.TempDir(), done: map[string][]string{}}
	// A failover can use up deliveries of a good job too.
	l.queue = must(l.room.CreateQueue(timeout(t), sdk.QueueConfig{Name: "work", AckWait: 2 * time.Second, MaxDeliver: 6}))(t)
	l.startWorkers(t)

	l.during(t, "a crashed worker", func() {
		dir := t.TempDir()
		w.startCLIWorker(w.writer, dir, "jobs", "work", "--exec", `cat >taken; echo >>taken; kill -9 $PPID`).wantExit(t, -1, "")
		waitForLines(t, dir, "taken", 1)
	})
	l.during(t, "a change of rights", func() {
		temporary, dir := w.AddUser("temporary"), t.TempDir()
		w.Join("jobs", temporary, bus.Writer)
		worker := w.startCLIWorker(temporary, dir, "jobs", "work", "--exec", `echo x >>taken; until [ -e go ]; do sleep 0.1; done; exit 1`)
		waitForLines(t, dir, "taken", 1)
		w.Join("jobs", temporary, bus.Reader) // while it has a job
		check(t, os.WriteFile(filepath.Join(dir, "go"), nil, 0o600))
		w.addRoom("more", bus.Retention{}) // the other workers of the user writer move to a new connection
		worker.wantExit(t, 1, "only writers")
	})
	l.during(t, "a killed node", func() {
		leader := must(w.roomsAccount().Consumer(timeout(t), "ROOM_jobs", "jobs~shared-work"))(t).CachedInfo().Cluster.Leader
		node := must(strconv.Atoi(strings.TrimPrefix(leader, "n")))(t)
		w.Kill(node)
		l.waitForAllWorkers(t, "without "+leader)
		w.StartNode(node)
		w.WaitHealthy(time.Minute)
	})
	if cluster.Full {
		l.during(t, "a frozen node and no quorum", func() {
			w.Pause(1)
			l.waitForAllWorkers(t, "while n1 is frozen")
			w.Kill(2)
			cluster.Wait(t.Context(), 5*time.Second)
			w.Resume(1)
			w.StartNode(2)
			w.WaitHealthy(time.Minute)
		})
	}
	l.during(t, "a rolling restart", func() {
		for _, node := range w.Nodes() {
			w.Term(node)
			w.StartNode(node)
			w.WaitHealthy(time.Minute)
		}
	})
}

// A job that reaches its delivery limit while the primary node restarts gets its dead letter from another node. The search
// cannot be what finds it, because a worker has a job throughout.
func TestQueuePrimaryRestarts(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	w := newWorld(t, cluster.Options{Long: true})
	room := w.addRoom("jobs", jobRoom)
	queue := must(room.CreateQueue(timeout(t), sdk.QueueConfig{Name: "work", AckWait: time.Hour, MaxDeliver: 2}))(t)
	publish(t, room, "work", "slow", "bad")
	must(queue.Next(timeout(t)))(t)
	for range 2 {
		check(t, must(queue.Next(timeout(t)))(t).Nak(timeout(t)))
	}
	consumer := must(w.roomsAccount().Consumer(timeout(t), "ROOM_jobs", "jobs~shared-work"))(t)

	w.Kill(1, cluster.Membership)                                   // its lease, and so its role, outlasts the restart
	must(consumer.Fetch(1, jetstream.FetchMaxWait(time.Minute)))(t) // the server gives a job up only when a worker waits
	cluster.WaitFor(t, time.Minute, "the server to give the job up", func() error {
		info, err := consumer.Info(timeout(t))
		if err == nil && info.NumAckPending != 1 {
			err = fmt.Errorf("%d are pending", info.NumAckPending)
		}
		return err
	})
	w.StartNode(1, cluster.Membership)
	waitForDeadLetters(t, room, "work", "bad")
}

// A job that reaches its delivery limit while no node receives the advisory gets its dead letter later, and the finished jobs
// around it get none.
func TestQueueMissedAdvisory(t *testing.T) {
	tier.Slow(t)
	testMissedAdvisory(t, func(*world) {})
}

// The search for such jobs passes over the sequence numbers that a restore has skipped.
func TestQueueMissedAdvisoryInRestoredRoom(t *testing.T) {
	tier.Long(t)
	testMissedAdvisory(t, func(w *world) { w.BackUpRoom(t, "jobs")() })
}

// testMissedAdvisory calls meanwhile after it has published the first of two failing jobs.
func testMissedAdvisory(t *testing.T, meanwhile func(*world)) {
	t.Parallel()
	w := newWorld(t, cluster.Options{Long: true, Lease: cluster.ShortLease})
	room := w.addRoom("jobs", jobRoom)
	queue := must(room.CreateQueue(timeout(t), sdk.QueueConfig{Name: "work", AckWait: time.Hour, MaxDeliver: 2}))(t)
	jobs := slices.Concat(numbered("early", 3), []string{"bad1"}, numbered("between", 40), []string{"bad2", "late"})
	publish(t, room, "work", jobs[:10]...)
	meanwhile(w)
	publish(t, room, "work", jobs[10:]...)
	for range len(jobs) + 2 {
		switch job := must(queue.Next(timeout(t)))(t); {
		case !strings.HasPrefix(string(job.Data), "bad"):
			check(t, job.Ack(timeout(t)))
		case job.Deliveries == 1:
			check(t, job.Nak(timeout(t)))
		}
	}
	for _, node := range w.Nodes() {
		w.Kill(node, cluster.Membership)
	}
	servers := w.roomsAccount()
	consumer := must(servers.Consumer(timeout(t), "ROOM_jobs", "jobs~shared-work"))(t)
	config := consumer.CachedInfo().Config
	config.AckWait = time.Second
	must(servers.UpdateConsumer(timeout(t), "ROOM_jobs", config))(t)
	must(consumer.Fetch(1, jetstream.FetchMaxWait(time.Minute)))(t) // the server gives a job up only when a worker waits
	waitForCounts := func(what string, redelivered int) {
		cluster.WaitFor(t, time.Minute, what, func() error {
			info, err := consumer.Info(timeout(t))
			if err == nil && (info.NumAckPending != 0 || info.NumRedelivered != redelivered || info.Paused) {
				err = fmt.Errorf("%d are pending, %d redelivered, paused: %t", info.NumAckPending, info.NumRedelivered, info.Paused)
			}
			return err
		})
	}
	waitForCounts("the server to give the jobs up", 2)
	for _, node := range w.Nodes() {
		w.StartNode(node, cluster.Membership)
	}
	w.WaitHealthy(time.Minute)
	waitForDeadLetters(t, room, "work", "bad1", "bad2")
	waitForCounts("the search to end", 0)
	waitForDeadLetters(t, room, "work", "bad1", "bad2")
}
