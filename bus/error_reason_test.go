package bus

import (
	"errors"
	"fmt"
	"testing"
)

// A reason survives any rewording, and is never guessed from the words.
func TestReasonOf(t *testing.T) {
	reworded := E(NotFound, "other words").WithRoomReason(ReasonNoRoom, "ops")
	for _, c := range []struct {
		err    error
		reason ErrorReason
		room   RoomID
	}{
		{reworded, ReasonNoRoom, "ops"},
		{fmt.Errorf("open: %w", reworded.WithHint("unibusctl room list")), ReasonNoRoom, "ops"},
		{E(NotFound, "%w", reworded), ReasonNoRoom, "ops"},
		{E(NotFound, "3 of 5 steps are done: %w", reworded), "", ""},
		{E(NotFound, "no room ops").WithReason("later"), "later", ""},
		{E(NotFound, "no room ops"), "", ""},
		{errors.New("no room ops"), "", ""},
		{nil, "", ""},
	} {
		if reason, room := ReasonOf(c.err); reason != c.reason || room != c.room {
			t.Errorf("%v: %q %q, want %q %q", c.err, reason, room, c.reason, c.room)
		}
	}
}
