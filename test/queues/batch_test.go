package queues

import (
	"fmt"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	sdk "unibus.internal/bus/client"
	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// Workers end by themselves where they are told to, and the commands around them say what has happened to a job.
func TestBatchWorkers(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := newWorld(t, cluster.Options{})
	for name, test := range map[string]func(*pool, *testing.T){
		"empty": (*pool).checkUntilEmpty, "counted": (*pool).checkMaxJobs, "drained": (*pool).checkExitZero,
		"delayed": (*pool).checkRetryOfDelayedJob, "repeated": (*pool).checkRepeatedID, "prompt": (*pool).checkPrompt,
	} {
		t.Run(name, func(t *testing.T) { test(w.newPoolIn(t, name, jobRoom, sdk.QueueConfig{}), t) })
	}
}

func (p *pool) checkUntilEmpty(t *testing.T) {
	p.start("echo ran >>runs", "--until-empty").wantExit(t, 0, "")
	publish(t, p.room, "jobs", "good", "flaky", "bad")
	const command = `job=$(cat); echo $job >>runs; case $job$UNIBUS_DELIVERIES in flaky1) exit 1;; bad*) exit 65;; esac`
	p.start(command, "--until-empty", "--retry-delay", "6s").wantExit(t, 0, "") // longer than a request for jobs stays open
	p.wantLines(t, "runs", "good,flaky,bad,flaky")
}

func (p *pool) checkMaxJobs(t *testing.T) {
	publish(t, p.room, "jobs", numbered("job", 5)...)
	p.start("echo ran >>runs", "--max-jobs", "3", "--concurrency", "2").wantExit(t, 0, "")
	p.wantLines(t, "runs", "ran,ran,ran")
	waitForQueue(t, p.queue, "two jobs that were never delivered", func(q sdk.QueueInfo) bool {
		return q.Waiting == 2 && q.Returned == 0 && q.InProgress == 0
	})
}

func (p *pool) checkExitZero(t *testing.T) {
	const command = "echo began >>runs; until [ -e go$UNIBUS_SEQ ]; do sleep 0.1; done"
	for i, c := range []struct {
		flags    []string
		finishes bool
		want     int
	}{
		{[]string{"--grace", "1m"}, true, 130},
		{[]string{"--grace", "1m", "--exit-zero"}, true, 0},
		{[]string{"--grace", "1s", "--exit-zero"}, false, 130},
	} {
		seq := publish(t, p.room, "jobs", "job")
		worker := p.start(command, c.flags...)
		waitForLines(t, p.dir, "runs", i+1)
		worker.signal(t, syscall.SIGTERM)
		worker.waitForOutput(t, "taking no more jobs")
		if c.finishes {
			p.touch(t, fmt.Sprint("go", seq))
		}
		worker.wantExit(t, c.want, "")
	}
}

func (p *pool) checkRetryOfDelayedJob(t *testing.T) {
	p.run(p.owner, 0, "", "queue", "set", p.id, "jobs", "--max-pending", "1")
	job := fmt.Sprint(publish(t, p.room, "jobs", "flaky"))
	publish(t, p.room, "jobs", "behind")
	p.start(`job=$(cat); echo $job >>runs; [ $job$UNIBUS_DELIVERIES != flaky1 ] || exit 1; until [ -e go ]; do sleep 0.1; done`, "--retry-delay", "10m")
	cluster.WaitFor(t, time.Minute, "a delayed job", func() error {
		if r := p.run(p.owner, 0, "", "queue", "jobs", p.id, "jobs"); !strings.Contains(r.Stderr, "1 delayed") {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
	p.run(p.owner, 0, "--max-pending N", "queue", "jobs", p.id, "jobs")
	p.run(p.owner, 0, "--max-pending N", "queue", "info", p.id, "jobs")
	p.run(p.owner, 0, "Retried 0 dead letters", "queue", "retry", p.id, "jobs", "--all")
	p.run(p.writer, 1, "", "queue", "retry", p.id, "jobs", job)
	p.run(p.owner, 0, "Retried 1 delayed job of", "queue", "retry", p.id, "jobs", job)
	waitForLines(t, p.dir, "runs", 2)
	p.run(p.owner, 0, "Retried 0 dead letters", "queue", "retry", p.id, "jobs", job) // it is running
	p.touch(t, "go")
	waitForQueue(t, p.queue, "the queue to be drained", isDrained)
	p.wantLines(t, "runs", "flaky,flaky,behind")
}

func (p *pool) checkRepeatedID(t *testing.T) {
	pub := func(text, id string, flags ...string) cluster.Result {
		return p.run(p.user, 0, "", append([]string{"pub", p.id, text, "--id", id}, flags...)...)
	}
	first, second := pub("one", "a"), pub("two", "a")
	if first.Stderr != "" || second.Stdout != first.Stdout || !strings.Contains(second.Stderr, "Already stored") {
		t.Errorf("first %+v, then %+v", first, second)
	}
	for id, isKnown := range map[string]bool{"a": true, "b": false} {
		if r := pub("three", id, "--json"); strings.Contains(r.Stdout, `"already":true`) != isKnown {
			t.Errorf("with the ID %s: %+v", id, r)
		}
	}
}

// At a terminal, a command may write there and may be stopped for a while. One that reads there fails.
func (p *pool) checkPrompt(t *testing.T) {
	publish(t, p.room, "jobs", "echo hello >/dev/tty; (sleep 3; kill -CONT $$) & kill -STOP $$; echo done >>runs", "read -r answer </dev/tty")
	limited := p.CLICommand(p.environment(p.user))
	worker := exec.CommandContext(timeout(t), "script", "-qec", limited.Path+" queue work prompt jobs --exec sh --max-jobs 2", "/dev/null")
	worker.Env, worker.Dir = limited.Env, p.dir
	must(worker.StdinPipe())(t) // script would type Ctrl-D at the end of its input
	if out, err := worker.CombinedOutput(); err != nil || strings.Count(string(out), "asks for input") != 1 {
		t.Errorf("%v:\n%s", err, out)
	}
	p.wantLines(t, "runs", "done")
}
