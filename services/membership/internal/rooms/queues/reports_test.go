package queues

import (
	"slices"
	"testing"
	"time"
)

// Consecutive finished jobs share a report, from which another node learns the same as from single ones.
func TestOutboxMergesConsecutiveFinishedJobs(t *testing.T) {
	id := queueID{"ops", "mail"}
	var o outbox
	for _, r := range []jobReport{
		{Seq: 6, Kind: reportRunning},
		{Seq: 5, Kind: reportFinished},
		{Seq: 6, Kind: reportFinished},
		{Seq: 7, Kind: reportFinished},
		{Seq: 8, Kind: reportHandedBack},
		{Seq: 9, Kind: reportFinished},
		{Seq: 11, Kind: reportFinished},
	} {
		o.add(id, r)
	}
	got := o.take()[id]
	want := []jobReport{
		{Seq: 6, Kind: reportRunning},
		{Seq: 5, More: 2, Kind: reportFinished},
		{Seq: 8, Kind: reportHandedBack},
		{Seq: 9, Kind: reportFinished},
		{Seq: 11, Kind: reportFinished},
	}
	if !slices.Equal(got, want) {
		t.Fatalf("got %v, want %v", got, want)
	}
	var p progress
	p.apply(id, got, time.Time{})
	q := p.entryFor(id)
	for seq := uint64(4); seq <= 12; seq++ {
		if want := slices.Contains([]uint64{5, 6, 7, 9, 11}, seq); q.isFinished(seq) != want {
			t.Errorf("job %d is finished: %v, want %v", seq, !want, want)
		}
	}
	if len(q.attempts) != 1 || !q.attempts[8].isHandedBack {
		t.Errorf("attempts %v, want only job 8", q.attempts)
	}
}
