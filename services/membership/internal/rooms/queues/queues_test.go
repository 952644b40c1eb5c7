package queues

import (
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
)

// A queue is refused if it could receive its own dead letters, or has a delivery limit of 1.
func TestCheckConfig(t *testing.T) {
	nodes := bus.SystemKey().NKey()
	for filters, isValid := range map[string]bool{
		"store.r.*.jobs store.r.*.jobs.>":   true,
		"store.r.*.*":                       true,
		"store.r.*.unibus.dead.other.*":     true,
		"store.r.UALICE.>":                  true,
		"":                                  false,
		">":                                 false,
		"store.r.>":                         false,
		"store.r.*.>":                       false,
		"store.r.*.*.*.*.*":                 false,
		"store.r.*.jobs store.r.*.unibus.>": false,
		"store.r." + nodes + ".unibus.dead.jobs.17": false,
	} {
		if err := CheckConfig("r", "shared-jobs", strings.Split(filters, " "), 5); (err == nil) != isValid {
			t.Errorf("filters %q: got %v, want valid: %t", filters, err, isValid)
		}
	}
	for maxDeliver, isValid := range map[int]bool{-1: true, 0: true, 1: false, 2: true} {
		if err := CheckConfig("r", "shared-jobs", []string{"store.r.*.jobs"}, maxDeliver); (err == nil) != isValid {
			t.Errorf("limit %d: got %v, want valid: %t", maxDeliver, err, isValid)
		}
	}
}

// Only a job of the queue gets a dead letter, unless it was deleted or is a dead letter itself.
func TestNeedsDeadLetter(t *testing.T) {
	room := bus.Room{ID: "r", Hidden: "7"}
	filters := []string{"store.r.*.jobs", "store.r.*.unibus.dead.other.*"}
	for _, c := range []struct {
		job  storedMessage
		want bool
	}{
		{storedMessage{Subject: "store.r.UALICE.jobs", Seq: 6}, true},
		{storedMessage{Subject: "store.r.UALICE.jobs", Seq: 7}, false},
		{storedMessage{Subject: "store.r.UALICE.text", Seq: 6}, false},
		{storedMessage{Subject: "store.r.UALICE.unibus.dead.other.1", Seq: 6}, true},
		{storedMessage{Subject: protocol.StoreSubject("r", bus.SystemKey(), "unibus.dead.other.1"), Seq: 6}, false},
	} {
		if got := needsDeadLetter(room, filters, &c.job); got != c.want {
			t.Errorf("%s at %d: got %t", c.job.Subject, c.job.Seq, got)
		}
	}
}

// The sender of a job cannot choose the headers by which its dead letter is identified, ordered or explained.
func TestDeadLetterHeaders(t *testing.T) {
	job := &storedMessage{
		Subject: protocol.StoreSubject("r", bus.SystemKey(), "jobs"), Seq: 9,
		Header: []byte("NATS/1.0\r\nNats-Msg-Id: x\r\nUnibus-Msg-Id: x\r\nUnibus-Order: s 1 1\r\nUnibus-DEAD-Omitted: payload\r\n" +
			"Unibus-Tenant: 7\r\ntraceparent: 00\r\n\r\n"),
	}
	letter := deadLetterVersions(strings.Repeat("q", 57), job, jobFailure{1 << 62, 3, terminationReason("a\r\nb: é")})[0]
	if _, err := bus.ParseMessageID(letter.Header.Get(protocol.MessageIDHeader)); err != nil || len(letter.Header) != 7 ||
		letter.Header.Get(protocol.MessageIDHeader) == "x" || letter.Header.Get("Unibus-Tenant") != "7" || letter.Header.Get("traceparent") != "00" ||
		letter.Header.Get(protocol.DeadLetterReasonHeader) != "terminated: a??b: ?" {
		t.Errorf("the headers are %v: %v", letter.Header, err)
	}
	if _, err := bus.ParseTopic(letter.Topic); err != nil {
		t.Error(err)
	}
}

func TestCountLost(t *testing.T) {
	for name, c := range map[string]struct {
		before, now queueSample
		retained    retainedJobs
		want        uint64
	}{
		"no worker, and 4 of 10 jobs expire while 3 arrive": {
			queueSample{lastSeq: 20, waiting: 10}, queueSample{firstSeq: 9, waiting: 9, messages: 15}, retainedJobs{all: 9, new: 3}, 4,
		},
		"a slow worker gets 30 of the 50 jobs that go": {
			queueSample{lastSeq: 100, waiting: 100, deliveries: 7},
			queueSample{firstSeq: 51, waiting: 100, deliveries: 37, messages: 100},
			retainedJobs{all: 100, new: 50},
			20,
		},
		"a worker has received all jobs before they went": {
			queueSample{lastSeq: 10, waiting: 10}, queueSample{firstSeq: 6, deliveries: 10, messages: 5}, retainedJobs{all: 5}, 0,
		},
		"a worker starts after a burst of 30 jobs in a room for 10": {
			queueSample{}, queueSample{firstSeq: 21, deliveries: 10, messages: 10, hasWorkers: true}, retainedJobs{all: 10, new: 10}, 20,
		},
		"a worker keeps up with that burst": {
			queueSample{}, queueSample{firstSeq: 21, deliveries: 30, messages: 10, hasWorkers: true}, retainedJobs{all: 10, new: 10}, 0,
		},
		"other messages rush past a worker": {
			queueSample{}, queueSample{firstSeq: 500, deliveries: 3, waiting: 1, messages: 10}, retainedJobs{all: 2, new: 2}, 0,
		},
		"other messages rush past an empty queue": {queueSample{}, queueSample{firstSeq: 500, messages: 10}, retainedJobs{}, 0},
	} {
		if got := countLost(c.before, c.now, c.retained); got != c.want {
			t.Errorf("%s: got %d, want %d", name, got, c.want)
		}
	}
}

// A flood of terminations in one room leaves space for those of another.
func TestTerminationsAreLimitedPerRoom(t *testing.T) {
	s := New(Config{Now: time.Now})
	for range maxBacklog {
		s.Terminate("flood", "shared-jobs", 1, 1, "", nil)
	}
	s.Terminate("other", "shared-jobs", 1, 1, "", nil)
	if s.terminating["other"] != 1 || len(s.terminations) != 1025 {
		t.Errorf("%d terminations wait: %v", len(s.terminations), s.terminating)
	}
}
