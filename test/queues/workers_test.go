package queues

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// pool is a room with the queue "jobs", and a user of its own for the workers. The name of both is id.
type pool struct {
	*world
	id    string
	user  *team.Person
	room  *sdk.Room
	queue *sdk.Queue
	dir   string // in which the commands run
}

func (w *world) newPool(t *testing.T, id string, cfg sdk.QueueConfig) *pool {
	return w.newPoolIn(t, id, jobRoom, cfg)
}

func (w *world) newPoolIn(t *testing.T, id string, keep bus.Retention, cfg sdk.QueueConfig) *pool {
	p := &pool{world: w.in(t), id: id, dir: t.TempDir()}
	p.user = p.AddUser(id)
	p.room = p.addRoom(bus.RoomID(id), keep)
	p.Join(bus.RoomID(id), p.user, bus.Writer)
	cfg.Name = "jobs"
	p.queue = must(p.room.CreateQueue(timeout(t), cfg))(t)
	return p
}

func (p *pool) start(command string, flags ...string) *cliWorker {
	p.T.Helper()
	return p.startCLIWorker(p.user, p.dir, append([]string{p.id, "jobs", "--exec", command}, flags...)...)
}

// consume runs a worker of the SDK. stop tells it to stop, and the channel gets its result.
func (p *pool) consume(t *testing.T, opts sdk.ConsumeOptions, handler func(*sdk.Job)) (stop func(), ended <-chan error) {
	queue := must(p.OpenRoom(t, p.user, bus.RoomID(p.id)).Queue(timeout(t), "jobs"))(t)
	ctx, stop := context.WithCancel(t.Context())
	result := make(chan error, 1)
	go func() { result <- queue.Consume(ctx, opts, handler) }()
	return stop, result
}

func (p *pool) touch(t *testing.T, file string) {
	check(t, os.WriteFile(filepath.Join(p.dir, file), nil, 0o600))
}

func (p *pool) wantLines(t *testing.T, file, want string) {
	t.Helper()
	if got := strings.Join(readLines(p.dir, file), ","); got != want {
		t.Errorf("%s has %q, want %q", file, got, want)
	}
}

// wantDrained waits until the queue has no unfinished job, and exactly these dead letters.
func (p *pool) wantDrained(t *testing.T, dead ...string) map[string]sdk.Message {
	t.Helper()
	waitForQueue(t, p.queue, "the queue to be drained", isDrained)
	return waitForDeadLetters(t, p.room, "jobs", dead...)
}

// editConsumer changes the queue as a stock client can.
func (p *pool) editConsumer(t *testing.T, edit func(*jetstream.ConsumerConfig)) {
	js := p.stock(p.owner)
	config := must(js.Consumer(timeout(t), "ROOM_"+p.id, "shared-jobs"))(t).CachedInfo().Config
	edit(&config)
	check(t, p.room.DeleteQueue(timeout(t), "jobs")) // not every setting can be updated
	must(js.CreateConsumer(timeout(t), "ROOM_"+p.id, config))(t)
}

func (c *cliWorker) waitForOutput(t *testing.T, words string) {
	t.Helper()
	cluster.WaitFor(t, time.Minute, "the worker to say "+words, func() error {
		if !strings.Contains(c.output.String(), words) {
			return errors.New("it has not")
		}
		return nil
	})
}

func (c *cliWorker) signal(t *testing.T, s syscall.Signal) { check(t, c.Process.Signal(s)) }

func receive[T any](t *testing.T, from <-chan T) (v T) {
	t.Helper()
	select {
	case v = <-from:
	case <-timeout(t).Done():
		t.Fatal("nothing has arrived")
	}
	return v
}

const (
	// untilGo is the part of a command that waits for the file "go".
	untilGo = `until [ -e go ]; do sleep 0.1; done; `
	// exclusively begins a command. It notes an overlap if a process of another run of the job still exists.
	exclusively = `exec 9>lock$UNIBUS_SEQ; flock -n 9 || echo $UNIBUS_SEQ >>overlaps; `
)

// TestWorkers checks workers in deploys and outages, and with commands and machines that are broken.
func TestWorkers(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := newWorld(t, cluster.Options{Long: true})
	short := sdk.QueueConfig{AckWait: 4 * time.Second}
	twice := sdk.QueueConfig{MaxDeliver: 2}
	for _, s := range []struct {
		name string
		cfg  sdk.QueueConfig
		test func(*pool, *testing.T)
	}{
		{"timeouts", twice, (*pool).checkTimeouts},
		{"killed", short, (*pool).checkKilledWorker},
		{"grace", twice, (*pool).checkGrace},
		{"last-delivery", twice, (*pool).checkStopInLastDelivery},
		{"sdk-grace", twice, (*pool).checkContextOfJob},
		{"cut-off", short, (*pool).checkRedeliveryOfRunningJob},
		{"kept-results", short, (*pool).checkKeptResults},
		{"late-results", short, (*pool).checkLateResults},
		{"retry-waits", twice, (*pool).checkRetryWaitsForHandler},
		{"poison", twice, (*pool).checkMissingTool},
		{"missing", twice, (*pool).checkMissingCommand},
		{"broken", twice, (*pool).checkBrokenMachine},
		{"republished", twice, (*pool).checkRepublishedDeadLetter},
		{"limits", twice, (*pool).checkPullLimits},
	} {
		t.Run(s.name, func(t *testing.T) {
			p := w.newPool(t, s.name, s.cfg)
			t.Parallel()
			s.test(p, t)
		})
	}
}

// NATS_TIMEOUT limits no job. After --exec-timeout, a child that ignores SIGTERM is gone before the retry, and the end of the
// output is shown.
func (p *pool) checkTimeouts(t *testing.T) {
	environment := p.environment(p.user)
	environment["NATS_TIMEOUT"] = "5s"
	worker := p.startCLIWorkerWith(environment, p.dir, p.id, "jobs", "--exec", "sleep 6; echo $UNIBUS_DELIVERIES >>slow")
	publish(t, p.room, "jobs", "slow")
	p.wantDrained(t)
	p.wantLines(t, "slow", "1")
	worker.signal(t, syscall.SIGTERM)
	worker.wantExit(t, 130, "")

	worker = p.start(exclusively+`[ $UNIBUS_DELIVERIES = 2 ] && exit; seq 30000 >&2; echo the real error >&2; echo step 1
		(trap '' TERM; sleep 300); true`, "--exec-timeout", "3s", "--retry-delay", "10ms")
	publish(t, p.room, "jobs", "hangs")
	p.wantDrained(t)
	p.wantLines(t, "overlaps", "")
	for _, words := range []string{"stopped after 3s; --exec-timeout", "job 2 stdout: step 1", "job 2 stderr: the real error"} {
		worker.waitForOutput(t, words)
	}
}

// The command of a worker that is killed does not run beside the next delivery.
func (p *pool) checkKilledWorker(t *testing.T) {
	worker := p.start(exclusively + "echo x >>started; sleep 100; true")
	publish(t, p.room, "jobs", "a")
	waitForLines(t, p.dir, "started", 1)
	worker.signal(t, syscall.SIGKILL)
	p.start(exclusively)
	p.wantDrained(t)
	p.wantLines(t, "overlaps", "")
}

// With --grace, a job that runs beyond the default is finished, and the worker takes no other one meanwhile.
func (p *pool) checkGrace(t *testing.T) {
	worker := p.start(`echo $(cat) >>started; `+untilGo, "--grace", "1h", "--concurrency", "2")
	publish(t, p.room, "jobs", "a")
	waitForLines(t, p.dir, "started", 1)
	worker.signal(t, syscall.SIGTERM)
	worker.waitForOutput(t, "taking no more jobs; waiting up to 1h")
	cluster.Wait(t.Context(), 7*time.Second)
	publish(t, p.room, "jobs", "b")
	p.touch(t, "go")
	worker.wantExit(t, 130, "")
	p.wantLines(t, "started", "a")
	if info := must(p.queue.Info(timeout(t)))(t); info.Waiting != 1 || info.InProgress != 0 {
		t.Errorf("%d jobs wait and %d are active, want 1 and 0", info.Waiting, info.InProgress)
	}
}

// A stop hands a job back, but not in its last delivery, even if the signal reaches the command too, as under systemd.
func (p *pool) checkStopInLastDelivery(t *testing.T) {
	const command = `echo $$ >>pids; echo $UNIBUS_DELIVERIES >>started; ` + untilGo
	publish(t, p.room, "jobs", "a")
	worker := p.start(command, "--grace", "0", "--concurrency", "2")
	waitForLines(t, p.dir, "started", 1)
	worker.signal(t, syscall.SIGTERM)
	worker.wantExit(t, 130, "job 1 is handed back")

	worker = p.start(command, "--grace", "0")
	waitForLines(t, p.dir, "started", 2)
	check(t, syscall.Kill(must(strconv.Atoi(readLines(p.dir, "pids")[1]))(t), syscall.SIGTERM))
	worker.signal(t, syscall.SIGTERM)
	worker.waitForOutput(t, "job 1 is in its last delivery, and may finish")
	waitForLines(t, p.dir, "started", 3)
	p.touch(t, "go")
	worker.wantExit(t, 130, "")
	p.wantDrained(t)
	p.wantLines(t, "started", "1,2,2")
}

// The context of a job ends with the grace period, except in the job's last delivery.
func (p *pool) checkContextOfJob(t *testing.T) {
	publish(t, p.room, "jobs", "a")
	jobs := make(chan *sdk.Job, 2)
	finish := make(chan struct{})
	handler := func(job *sdk.Job) {
		jobs <- job
		select {
		case <-finish:
			_ = job.Ack(job.Context()) // the state of the queue is checked
		case <-job.Context().Done():
			_ = job.Nak(job.Context())
		}
	}
	stop, ended := p.consume(t, sdk.ConsumeOptions{Grace: 2 * time.Second}, handler)
	receive(t, jobs)
	stopped := time.Now()
	stop()
	if check(t, receive(t, ended)); time.Since(stopped) < 2*time.Second {
		t.Errorf("the job had only %s", time.Since(stopped))
	}

	stop, ended = p.consume(t, sdk.ConsumeOptions{}, handler)
	job := receive(t, jobs)
	if time.Since(stopped) > 25*time.Second {
		t.Error("the ack wait has brought the job back, and not its Nak")
	}
	stop()
	cluster.Hold(t, 3*time.Second, "the context of the last delivery", job.Context().Err)
	close(finish)
	check(t, receive(t, ended))
	p.wantDrained(t)
}

// suspendDuring suspends the user of the workers, calls do, and resumes the user when the ack wait has passed.
func (p *pool) suspendDuring(t *testing.T, do func()) {
	p.run(p.Admin, 0, "", "user", "suspend", p.id, "--yes")
	do()
	cluster.Wait(t.Context(), 6*time.Second)
	p.run(p.Admin, 0, "", "user", "resume", p.id)
}

// A job that is redelivered to the worker that still runs it does not start again, and the first run's failure counts.
func (p *pool) checkRedeliveryOfRunningJob(t *testing.T) {
	p.start(`job=$(cat); echo $job >>started; [ $job = quick ] && exit; `+untilGo+"exit 65", "--concurrency", "2")
	publish(t, p.room, "jobs", "slow")
	waitForLines(t, p.dir, "started", 1)
	p.suspendDuring(t, func() { publish(t, p.room, "jobs", "quick") }) // the redelivery comes before it
	waitForLines(t, p.dir, "started", 2)
	p.touch(t, "go")
	letters := p.wantDrained(t, "slow")
	p.wantLines(t, "started", "slow,quick")
	if got := letters["slow"].Header.Get(protocol.DeadLetterDeliveriesHeader); got != "2" {
		t.Errorf("the job was delivered %s times, want 2", got)
	}
}

// Results that cannot be reported in an outage are reported afterwards, and their jobs do not run again.
func (p *pool) checkKeptResults(t *testing.T) {
	publish(t, p.room, "jobs", "good", "bad")
	started := make(chan string, 10)
	results := make(chan error, 10)
	cutOff := make(chan struct{})
	p.consume(t, sdk.ConsumeOptions{Concurrency: 2}, func(job *sdk.Job) {
		started <- string(job.Data)
		<-cutOff
		ctx, cancel := context.WithTimeout(job.Context(), time.Second)
		defer cancel()
		if string(job.Data) == "good" {
			results <- job.Ack(ctx)
		} else {
			results <- job.Term(ctx, "kept")
		}
	})
	receive(t, started)
	receive(t, started)
	p.suspendDuring(t, func() {
		close(cutOff)
		for range 2 {
			wantCode(t, "a result during a suspension", receive(t, results), bus.Unavailable, "")
		}
	})
	reason := p.wantDrained(t, "bad")["bad"].Header.Get(protocol.DeadLetterReasonHeader)
	if len(started) > 0 || reason != "terminated: kept" {
		t.Errorf("%d jobs have run again, and the dead letter says %q", len(started), reason)
	}
}

// The failures of a worker that was paused change nothing: a job that has succeeded elsewhere gets no dead letter, and one that
// runs elsewhere is not delivered again.
func (p *pool) checkLateResults(t *testing.T) {
	publish(t, p.room, "jobs", "older")
	p.start(`echo x >>older; until [ -e end ]; do sleep 0.1; done`) // it keeps the ack floor below the others
	waitForLines(t, p.dir, "older", 1)
	paused := p.start(`code=$(cat); echo $code >>first; `+untilGo+"exit $code", "--concurrency", "2", "--retry-delay", "10ms")
	publish(t, p.room, "jobs", "65", "1")
	waitForLines(t, p.dir, "first", 2)
	paused.signal(t, syscall.SIGSTOP)
	p.touch(t, "go")
	p.start(`code=$(cat); echo $code >>second; [ $code = 65 ] || until [ -e end ]; do sleep 0.1; done`, "--concurrency", "2")
	waitForLines(t, p.dir, "second", 2)
	waitForQueue(t, p.queue, "one job to be done", func(q sdk.QueueInfo) bool { return q.InProgress == 2 })
	paused.signal(t, syscall.SIGCONT)
	for _, seq := range []string{"2", "3"} {
		paused.waitForOutput(t, "lost contact for too long during job "+seq)
	}
	p.touch(t, "end")
	p.wantDrained(t)
	if first, second := readLines(p.dir, "first"), readLines(p.dir, "second"); len(first) != 2 || len(second) != 2 {
		t.Errorf("the paused worker has run %q, and the other %q", first, second)
	}
	paused.signal(t, syscall.SIGTERM)
	paused.wantExit(t, 130, "")
}

// The retry of a job begins only when the handler that has handed it back has returned.
func (p *pool) checkRetryWaitsForHandler(t *testing.T) {
	publish(t, p.room, "jobs", "a")
	var running, runs atomic.Int32
	p.consume(t, sdk.ConsumeOptions{Concurrency: 2}, func(job *sdk.Job) {
		defer running.Add(-1)
		if running.Add(1) > 1 {
			t.Error("the job runs twice at once")
		}
		if runs.Add(1) > 1 {
			_ = job.Ack(job.Context()) // the state of the queue is checked
			return
		}
		_ = job.Nak(job.Context())
		cluster.Wait(job.Context(), 2*time.Second)
	})
	if p.wantDrained(t); runs.Load() != 2 {
		t.Errorf("the job has run %d times, want 2", runs.Load())
	}
}

// A job that makes a sound command call a missing tool becomes a dead letter, and the worker goes on.
func (p *pool) checkMissingTool(t *testing.T) {
	check(t, os.WriteFile(filepath.Join(p.dir, "job.sh"), []byte("#!/bin/sh\n$(cat) && echo x >>done\n"), 0o700))
	p.start("./job.sh", "--retry-delay", "10ms")
	publish(t, p.room, "jobs", "no-such-tool")
	reason := p.wantDrained(t, "no-such-tool")["no-such-tool"].Header.Get(protocol.DeadLetterReasonHeader)
	if reason != "terminated: exit status 127 in delivery 2, the last one" {
		t.Errorf("the reason is %q", reason)
	}
	publish(t, p.room, "jobs", "true")
	waitForLines(t, p.dir, "done", 1)
}

// A worker without its command ends with 1, and makes no dead letter however often it is restarted.
func (p *pool) checkMissingCommand(t *testing.T) {
	publish(t, p.room, "jobs", "a")
	for _, command := range []string{"./missing.sh", "./missing.sh", "if true"} {
		p.start(command).wantExit(t, 1, "the command cannot be run")
	}
	p.start("echo $UNIBUS_DELIVERIES >>done")
	p.wantDrained(t)
	p.wantLines(t, "done", "2")
}

// A worker that can start no process stops taking jobs, says why, and goes on when it can.
func (p *pool) checkBrokenMachine(t *testing.T) {
	worker := p.start("echo $(cat) $UNIBUS_DELIVERIES >>done", "--retry-delay", "10ms")
	publish(t, p.room, "jobs", "a")
	p.wantDrained(t)
	limitFiles := func(n int) {
		check(t, exec.CommandContext(t.Context(), "prlimit", fmt.Sprint("--pid=", worker.Process.Pid), fmt.Sprintf("--nofile=%d:", n)).Run())
	}
	limitFiles(3)
	publish(t, p.room, "jobs", "b", "c")
	worker.waitForOutput(t, "this worker takes no jobs, because the command cannot be started")
	cluster.Hold(t, 7*time.Second, "the second job to wait", func() error {
		if info := must(p.queue.Info(timeout(t)))(t); info.Waiting != uint64(1+info.Returned) || info.InProgress+info.Returned != 1 {
			return fmt.Errorf("%d jobs wait, of which %d were handed back, and %d are active", info.Waiting, info.Returned, info.InProgress)
		}
		return nil
	})
	limitFiles(256)
	p.wantDrained(t)
	p.wantLines(t, "done", "a 1,b 2,c 1")
	worker.waitForOutput(t, "taking jobs again")
}

// pub --lines json reads what history --json prints: a dead letter runs again as its job, and a room can be copied.
func (p *pool) checkRepublishedDeadLetter(t *testing.T) {
	p.start(`[ -e go ] || exit 65; echo $UNIBUS_TOPIC $(cat) >>done`)
	publish(t, p.room, "jobs.large", "cat.jpg")
	p.wantDrained(t, "cat.jpg")
	p.touch(t, "go")
	republish := func(topic string, args ...string) {
		t.Helper()
		exported := p.run(p.owner, 0, "", "history", p.id, "--topic", topic, "--json").Stdout
		pub := p.CLICommand(p.environment(p.owner), append([]string{"pub", "--lines", "json"}, args...)...)
		pub.Stdin = strings.NewReader(exported)
		if output, err := pub.CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, output)
		}
	}
	republish("unibus.dead.jobs.*", p.id)
	republish("unibus.dead.jobs.*", p.id, "--topic", "jobs.other")
	waitForLines(t, p.dir, "done", 2)
	p.wantLines(t, "done", "jobs.large cat.jpg,jobs.other cat.jpg")

	other := p.addRoom("copy", bus.Retention{})
	republish("jobs.*", "copy")
	var got []string
	for _, m := range must(other.History(timeout(t), sdk.MessageQuery{Limit: 10}))(t) {
		got = append(got, m.Topic+" "+string(m.Data))
	}
	if want := "jobs.large cat.jpg,jobs.large cat.jpg,jobs.other cat.jpg"; strings.Join(got, ",") != want {
		t.Errorf("the copy has %q, want %s", got, want)
	}
}

// A worker keeps its requests within the limits that a stock client has given the queue, and says so if there are too many.
func (p *pool) checkPullLimits(t *testing.T) {
	p.editConsumer(t, func(c *jetstream.ConsumerConfig) {
		c.MaxRequestBatch = 2
		c.MaxRequestExpires = 2 * time.Second
		c.BackOff = []time.Duration{time.Minute}
	})
	worker := p.start("true", "--concurrency", "4")
	publish(t, p.room, "jobs", numbered("job", 5)...)
	p.wantDrained(t)
	worker.signal(t, syscall.SIGTERM)
	worker.wantExit(t, 130, "")
	p.run(p.owner, 0, "--ack-wait has no effect", "queue", "set", p.id, "jobs", "--ack-wait", "5s")

	p.editConsumer(t, func(c *jetstream.ConsumerConfig) {
		c.MaxRequestExpires = 0
		c.MaxWaiting = 1
		c.DeliverPolicy = jetstream.DeliverNewPolicy
	})
	idle := must(p.stock(p.user).Consumer(timeout(t), "ROOM_"+p.id, "shared-jobs"))(t)
	must(idle.Fetch(1, jetstream.FetchMaxWait(5*time.Minute)))(t)
	waitForQueue(t, p.queue, "an idle worker", func(q sdk.QueueInfo) bool { return q.IdleWorkers == 1 })
	var attempts atomic.Int32
	stalls := make(chan error, 10)
	p.consume(t, sdk.ConsumeOptions{Callbacks: &sdk.ConsumeCallbacks{
		CheckReady: func(context.Context) error { attempts.Add(1); return nil }, OnStall: func(why error) { stalls <- why },
	}}, func(*sdk.Job) {})
	wantCode(t, "the stall", receive(t, stalls), bus.Unavailable, "max_waiting")
	before := attempts.Load()
	cluster.Hold(t, 5*time.Second, "the worker to back off", func() error {
		if n := attempts.Load() - before; n > 8 {
			return fmt.Errorf("it has made %d more requests", n)
		}
		return nil
	})
	publish(t, p.room, "jobs", "ends the idle request")
	check(t, receive(t, stalls))
}
