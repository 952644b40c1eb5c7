package ordering

import (
	"fmt"
	"testing"

	"unibus.internal/bus"
)

// Reading a room with a million senders uses bounded memory.
func TestInOrderForgetsSessions(t *testing.T) {
	sender := bus.UserKey{1}
	r := NewReader[uint64]()
	for n := range uint64(100_000) {
		r.Add(n+1, Label{Sender: sender, Seq: n + 1, Order: fmt.Sprintf("s%d 1 1", n)}, 0)
		if seq, _, ok := r.Next(); !ok || seq != n+1 {
			t.Fatalf("message %d is followed by %d", n, seq)
		}
		if remembered := len(r.reorderer.senders[sender].sessions) + len(r.ready) + len(r.slots); remembered > maxStoredSessions {
			t.Fatalf("%d sessions are remembered", remembered)
		}
	}
}
