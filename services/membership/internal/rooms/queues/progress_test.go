package queues

import (
	"fmt"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
)

var (
	noon    = time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC)
	someJob = queueID{"r", "jobs"}
)

// infoAt returns the info of a queue that has finished the jobs up to floor, and has delivered those up to delivered.
func infoAt(floor, delivered uint64, pending int) *jetstream.ConsumerInfo {
	return &jetstream.ConsumerInfo{
		Created: noon, NumAckPending: pending, Cluster: &jetstream.ClusterInfo{},
		AckFloor: jetstream.SequenceInfo{Stream: floor}, Delivered: jetstream.SequenceInfo{Stream: delivered},
		Config: jetstream.ConsumerConfig{AckWait: 30 * time.Second},
	}
}

func (p *progress) finish(seqs ...uint64) {
	for _, seq := range seqs {
		p.apply(someJob, []jobReport{{Seq: seq, Kind: reportFinished}}, noon)
	}
}

func (p *progress) wantFinished(t *testing.T, info *jetstream.ConsumerInfo, after time.Duration, want string) {
	t.Helper()
	p.updateFromInfo(someJob, p.claims(someJob), info, noon.Add(after))
	if got := fmt.Sprint(p.finishedJobs(someJob, info)); got != want {
		t.Errorf("after %s the finished jobs are %s, want %s", after, got, want)
	}
}

// An ack counts even behind a stuck job. It never counts for a job that was not delivered by then, or for a later
// queue of that name.
func TestOnlyAcksOfDeliveredJobsCount(t *testing.T) {
	var p progress
	p.finish(2, 3, 5, 9)
	p.wantFinished(t, infoAt(0, 6, 3), 0, "[{2 3} {5 5}]")
	p.wantFinished(t, infoAt(0, 20, 17), time.Second, "[{2 3} {5 5}]")
	later := infoAt(0, 20, 20)
	later.Created = noon.Add(time.Hour)
	if p.isReportedFinished(someJob, later, 2) {
		t.Error("a job counts as finished in a new queue")
	}
	p.wantFinished(t, later, time.Hour, "[]")
}

// Without an ack, a job counts as finished only when the queue has been past it for settleTime, and no dead letter is missing.
func TestUnreportedJobsSettle(t *testing.T) {
	var p progress
	p.wantFinished(t, infoAt(10, 10, 0), 0, "[]")
	p.wantFinished(t, infoAt(20, 20, 0), 9*time.Minute, "[]")
	exhausted := infoAt(20, 20, 0)
	exhausted.NumRedelivered = 1
	p.wantFinished(t, exhausted, 11*time.Minute, "[]")
	p.wantFinished(t, infoAt(20, 20, 0), 12*time.Minute, "[{1 10}]")
	p.wantFinished(t, infoAt(4, 4, 0), 13*time.Minute, "[{1 4}]") // rewound
	p.wantFinished(t, infoAt(30, 30, 0), 30*time.Minute, "[{1 4}]")
	otherTopics := infoAt(30, 30, 0)
	otherTopics.Config.Metadata = map[string]string{topicsSinceKey: "25"}
	p.wantFinished(t, otherTopics, time.Hour, "[{26 30}]")
}

func TestReportsOnUnknownQueuesAreLimited(t *testing.T) {
	var p progress
	for n := range 1000 {
		p.apply(queueID{"flood", fmt.Sprint(n)}, []jobReport{{Seq: 1, Kind: reportRunning}}, noon)
	}
	p.finish(1)
	if len(p.queues) != 65 {
		t.Errorf("%d queues have an entry", len(p.queues))
	}
}

func TestParseAck(t *testing.T) {
	for body, want := range map[string]jobReport{
		"": {Seq: 7, Kind: reportFinished}, "+ACK": {Seq: 7, Kind: reportFinished}, "+WPI": {Seq: 7, Kind: reportRunning}, "-NAK": {Seq: 7, Kind: reportHandedBack},
		`-NAK {"delay":5000000000}`: {Seq: 7, Kind: reportHandedBack, Delay: 5 * time.Second}, "-NAK 1m": {Seq: 7, Kind: reportHandedBack, Delay: time.Minute},
		"-NAK soon": {Seq: 7, Kind: reportHandedBack},
	} {
		if got := parseAck(7, []byte(body)); got != want {
			t.Errorf("%q: got %+v", body, got)
		}
	}
}

func TestClassifyJobs(t *testing.T) {
	running := attempt{at: noon.Add(-time.Second)}
	abandoned := attempt{at: noon.Add(-time.Minute)}
	delayed := attempt{at: noon.Add(-time.Minute), isHandedBack: true, delay: time.Hour}
	handedBack := attempt{at: noon.Add(-5 * time.Second), isHandedBack: true}
	for name, c := range map[string]struct {
		attempts      map[uint64]attempt
		pending, idle int
		lastDelivery  time.Duration // ago
		want          string        // waiting, running, delayed
	}{
		"one of each":                        {map[uint64]attempt{11: running, 12: abandoned, 13: delayed, 14: handedBack}, 4, 0, time.Hour, "2 1 1"},
		"a silent worker within its time":    {nil, 2, 0, time.Second, "0 2 0"},
		"a silent worker that has died":      {nil, 2, 0, time.Minute, "2 0 0"},
		"delays from before a restart":       {nil, 2, 1, time.Minute, "0 0 2"},
		"handed back, and delivered again":   {map[uint64]attempt{11: handedBack}, 1, 0, time.Second, "0 1 0"},
		"handed back before another fails":   {map[uint64]attempt{11: handedBack, 12: {noon, true, time.Hour}}, 2, 0, 0, "1 0 1"},
		"finished, and not delivered at all": {map[uint64]attempt{9: running, 21: running, 11: delayed}, 1, 0, time.Hour, "0 0 1"},
		"an end that was not heard":          {map[uint64]attempt{11: abandoned, 12: running}, 1, 0, time.Hour, "0 1 0"},
	} {
		info := infoAt(10, 20, c.pending)
		info.NumWaiting = c.idle
		info.Delivered.Last = new(noon.Add(-c.lastDelivery))
		counts := classifyJobs(info, c.attempts, noon).counts
		if got := fmt.Sprint(counts[bus.JobWaiting], counts[bus.JobRunning], counts[bus.JobDelayed]); got != c.want {
			t.Errorf("%s: got %s, want %s", name, got, c.want)
		}
	}
}

// The server counts a job as in progress before its delivery is replicated. Such a job is not lost.
func TestUnreplicatedDeliveryIsNoLoss(t *testing.T) {
	before, now := queueSample{firstSeq: 1, inProgress: 1}, queueSample{firstSeq: 1, deliveredSeq: 1}
	if lost := new(queue).countLostInProgress(before, now, nil, ""); lost != 0 {
		t.Errorf("%d jobs are lost in a room that has removed nothing", lost)
	}
}

// Jobs in progress that retention removes count once, with or without an advisory, and finished ones never.
func TestCountLostInProgress(t *testing.T) {
	before := queueSample{finishedSeq: 10, deliveredSeq: 15, inProgress: 5}
	now := queueSample{firstSeq: 40, deliveredSeq: 15}
	for name, c := range map[string]struct {
		removed  map[uint64]bool
		finished seqSet
		deleted  bus.Sequences
		firstSeq uint64
		want     uint64
	}{
		"no advisory":          {nil, nil, "", 40, 5},
		"some advisories":      {map[uint64]bool{11: true, 12: true}, nil, "", 40, 5},
		"three have finished":  {nil, rangeOf(11, 13), "", 40, 2},
		"all have finished":    {map[uint64]bool{11: true}, rangeOf(1, 15), "", 40, 0},
		"one was deleted":      {map[uint64]bool{11: true}, nil, "11", 40, 4},
		"only two are removed": {map[uint64]bool{11: true, 12: true, 14: true}, nil, "", 13, 2},
	} {
		q := &queue{maybeRemoved: c.removed}
		now.firstSeq = c.firstSeq
		got := q.countLostInProgress(before, now, c.finished, c.deleted)
		again := q.countLostInProgress(before, now, c.finished, c.deleted)
		if got != c.want || again != 0 {
			t.Errorf("%s: got %d and then %d, want %d and 0", name, got, again, c.want)
		}
	}
}
