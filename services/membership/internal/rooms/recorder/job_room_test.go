package recorder

import "testing"

// A room that refuses jobs still takes the dead letter of its largest job, and one that refuses dead letters takes a retry.
func TestJobRoomReservesSpace(t *testing.T) {
	const room = 1 << 20
	const largest = room/jobSizeDivisor + deadLetterOverhead
	for p := PriorityJob; p < PriorityRetry; p++ {
		full := p.limit(room)
		if estimateJobSpace(full, 0, 1, p.limit(room)) != spaceFull || estimateJobSpace(full, 0, largest, (p+1).limit(room)) != spaceFree {
			t.Errorf("priority %d leaves no space for the next", p)
		}
	}
	if got := estimateJobSpace(700, 20, 10, 750); got != spaceUnknown {
		t.Errorf("with messages in flight: %d", got)
	}
}
