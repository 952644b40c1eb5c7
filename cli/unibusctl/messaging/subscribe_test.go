package messaging

import (
	"testing"
	"time"

	"unibus.internal/bus"
)

// Two new members in a row are both looked up, while many unknown senders cause only a few requests.
func TestLookupLimiter(t *testing.T) {
	var s lookupLimiter
	began := time.Now()
	due := func(who byte, after time.Duration) bool {
		return s.allow(bus.UserKey{who}, began.Add(after), time.Minute)
	}
	if !due(1, 0) || !due(2, time.Second) {
		t.Error("nobody asks for a newcomer")
	}
	requests := 0
	for who := range byte(100) {
		if due(who, 2*time.Second) {
			requests++
		}
	}
	if requests != 6 {
		t.Errorf("%d more requests within the pause, want 6", requests)
	}
	if !due(1, time.Minute) || due(2, time.Minute) {
		t.Error("the pause is not that of each sender")
	}
}
