package ordering

import (
	"testing"
	"time"
)

func TestDeduplicatorForgetsOldMessages(t *testing.T) {
	var c Deduplicator
	now := time.Now()
	id := func(n int) MessageKey { return MessageKey{ID: string(rune('a' + n))} }
	for n := range 5 * dedupListSize {
		if c.IsDuplicate(id(n), 1, now, false) {
			t.Fatalf("message %d is new", n)
		}
	}
	if n := len(c.recent) + len(c.previous); n > 2*dedupListSize {
		t.Errorf("%d messages are remembered, want at most %d", n, 2*dedupListSize)
	}
	if last := id(5*dedupListSize - 1); !c.IsDuplicate(last, 2, now.Add(DedupWindow-1), false) {
		t.Error("a copy is taken for a new message")
	} else if c.IsDuplicate(last, 2, now.Add(DedupWindow), false) {
		t.Error("the same id, much later, is taken for a copy")
	}
}
