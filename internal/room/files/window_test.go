package files

import "testing"

// A transfer that stalls with all shared slots leaves each other transfer its own.
func TestStalledTransferBlocksNoOther(t *testing.T) {
	const sharedSlots = 32
	shared := make(slots, sharedSlots)
	stalled := window{make(slots, downloadSlots), shared}
	other := window{make(slots, downloadSlots), shared}
	takeAll := func(w window) (taken []slots) {
		for s := w.tryAcquire(); s != nil; s = w.tryAcquire() {
			taken = append(taken, s)
		}
		return taken
	}
	held := takeAll(stalled)
	if got := len(takeAll(other)); len(held) != downloadSlots+sharedSlots || got != downloadSlots {
		t.Fatalf("the first transfer has %d slots, and the second %d", len(held), got)
	}
	canceled := make(chan struct{})
	close(canceled)
	if other.acquire(canceled) != nil {
		t.Error("a full window has given a slot")
	}
	for _, s := range held {
		s.release()
	}
	if got := len(takeAll(other)); got != sharedSlots {
		t.Errorf("%d slots have come back, want %d", got, sharedSlots)
	}
}
