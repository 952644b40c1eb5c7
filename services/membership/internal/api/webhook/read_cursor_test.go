package webhook

import (
	"strings"
	"testing"
	"time"

	"unibus.internal/internal/control/access"
	"unibus.internal/internal/natsd/stream"
)

// A reader learns at once that all its messages have expired, and its cursor moves past them.
func TestReadReportsExpiryOfAllMessages(t *testing.T) {
	state := access.NewTable(access.Keep{}).At(time.Now(), stream.NewestLevel)
	found := readResult{ExpiredTo: 5, after: 1}
	if !found.advances() || (readResult{after: 1}).advances() {
		t.Error("a long poll must end when messages have expired, and only then")
	}
	for hasCursor, want := range map[bool]string{true: "{\"missing\":4}\n{\"next\":6}\n", false: "{\"next\":6}\n"} {
		if got := encodeReadResponse(state, "ops", readQuery{hasCursor: hasCursor}, found).String(); got != want {
			t.Errorf("with a cursor: %t: got %q, want %q", hasCursor, got, want)
		}
	}
}

// A cursor beyond the end of a room is no proof that messages were lost.
func TestCursorPastTheEndClaimsNoLoss(t *testing.T) {
	got := readResult{resumeAt: 4, pastEnd: true}.conflictText("ops")
	if strings.Contains(got, "lost") || !strings.Contains(got, "ends with message 3") || !strings.HasSuffix(got, "from=4") {
		t.Error(got)
	}
}
