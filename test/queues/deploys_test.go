package queues

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// deployedCommand is the command of TestWorkersThroughDeploys. All its processes hold a lock for the job. If the lock is taken,
// the other run must belong to another worker that is alive, which a pause or a failover can cause.
const deployedCommand = `read -r kind number
exec 9>lock$UNIBUS_SEQ
if flock -n 9; then
	echo $PPID >owner$UNIBUS_SEQ
elif read -r owner <owner$UNIBUS_SEQ && { [ $owner = $PPID ] || ! kill -0 $owner; } && ! flock -w 1 9; then
	echo $kind $number >>overlaps
fi
case $kind$UNIBUS_DELIVERIES in
bad*) exit 65 ;;
poison*) no-such-tool; exit ;;
slow1) (trap '' TERM; sleep 15) ;;
esac
echo $kind $number >>done`

// Six workers go through rolling deploys, kills, pauses and a dead node, in a job room that keeps filling up. Every confirmed job is
// then done or has one dead letter, no healthy job has a dead letter, and no job has overlapped with itself within a worker or after
// its worker had ended. The commands record their runs in files.
func TestWorkersThroughDeploys(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	const rounds = 4
	jobsPerRound := 100
	if cluster.Full {
		jobsPerRound = 2500
	}
	w := newWorld(t, cluster.Options{Long: true, Lease: cluster.ShortLease})
	// Each kill, pause and failover can use up a delivery.
	p := w.newPoolIn(t, "deploys", smallJobRoom, sdk.QueueConfig{AckWait: 5 * time.Second, MaxDeliver: 8})
	start := func() *cliWorker {
		return p.start(deployedCommand, "--concurrency", "3", "--grace", "1s", "--retry-delay", "10ms")
	}
	workers := []*cliWorker{start(), start(), start(), start(), start(), start()}
	random := rand.New(rand.NewPCG(tier.Seed(t), 2))
	owner := w.SDK(t, w.owner)
	padding := "\n" + strings.Repeat("x", 900_000/jobsPerRound)
	var healthy, failing []string
	for round := range rounds {
		doneBefore := len(readLines(p.dir, "done"))
		var jobs []string
		for n := range jobsPerRound {
			kind, list := "quick", &healthy
			switch {
			case n < 10: // so that the faults meet running jobs
				kind = "slow"
			case random.IntN(50) == 0:
				kind, list = []string{"bad", "poison"}[random.IntN(2)], &failing
			}
			text := fmt.Sprint(kind, " ", round*jobsPerRound+n)
			*list = append(*list, text)
			jobs = append(jobs, text)
		}
		// The room is full when the fault comes, and the other jobs are published during it.
		must(owner.PauseQueue(timeout(t), "deploys", "jobs"))(t)
		jobs = p.publishUntilFull(t, jobs, padding)
		if len(jobs) == 0 {
			t.Fatal("the room has not filled up")
		}
		must(owner.ResumeQueue(timeout(t), "deploys", "jobs"))(t)
		var publisher sync.WaitGroup
		publisher.Go(func() {
			for len(jobs) > 0 && !t.Failed() {
				jobs = p.publishUntilFull(t, jobs, padding)
				cluster.Wait(t.Context(), 100*time.Millisecond)
			}
		})
		waitForLines(t, p.dir, "done", doneBefore+1)
		order := random.Perm(len(workers))
		switch round {
		case 0:
			for _, i := range order[:4] {
				workers[i].signal(t, syscall.SIGKILL)
				workers[i].wantExit(t, -1, "")
				workers[i] = start()
			}
		case 1:
			for _, i := range order[:3] {
				workers[i].signal(t, syscall.SIGSTOP)
			}
			cluster.Wait(t.Context(), 8*time.Second)
			for _, i := range order[:3] {
				workers[i].signal(t, syscall.SIGCONT)
			}
		case 2:
			leader := must(w.roomsAccount().Consumer(timeout(t), "ROOM_deploys", "deploys~shared-jobs"))(t).CachedInfo().Cluster.Leader
			w.Kill(must(strconv.Atoi(strings.TrimPrefix(leader, "n")))(t))
		case 3:
			for _, i := range order {
				workers[i].signal(t, syscall.SIGTERM)
				workers[i].wantExit(t, 130, "")
				workers[i] = start()
			}
		}
		publisher.Wait()
		p.waitUntilDone(t, healthy)
	}
	for i := range failing {
		failing[i] += padding
	}
	p.wantDrained(t, failing...)
	p.wantLines(t, "overlaps", "")
	t.Logf("%d healthy jobs were done in %d runs, and %d have a dead letter", len(healthy), len(readLines(p.dir, "done")), len(failing))
}

// publishUntilFull publishes jobs until the room refuses one, and returns those that are not confirmed. The ID of a job makes
// it safe to repeat.
func (p *pool) publishUntilFull(t *testing.T, jobs []string, padding string) (left []string) {
	for i, job := range jobs {
		m := sdk.OutgoingMessage{Topic: "jobs", Data: []byte(job + padding), ID: strings.ReplaceAll(job, " ", "-")}
		switch _, err := p.room.PublishAsync(t.Context(), m).Wait(t.Context()); bus.CodeOf(err) {
		case "":
		case bus.Conflict, bus.Unavailable:
			return jobs[i:]
		default:
			t.Errorf("%s: %v", job, err)
			return nil
		}
	}
	return nil
}

func (p *pool) waitUntilDone(t *testing.T, jobs []string) {
	t.Helper()
	cluster.WaitFor(t, 10*time.Minute, "the healthy jobs", func() error {
		done := readLines(p.dir, "done")
		slices.Sort(done)
		for _, job := range jobs {
			if _, isDone := slices.BinarySearch(done, job); !isDone {
				return fmt.Errorf("%s is not done", job)
			}
		}
		return nil
	})
}
