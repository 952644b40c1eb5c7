package bus

import (
	"errors"
	"fmt"
	"testing"
)

// A reason survives any rewording, and the words of released nodes still have theirs.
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
		{E(NotFound, "no room ops"), ReasonNoRoom, "ops"},
		{E(NotFound, "there is no such route"), ReasonNoRoute, ""},
		{E(Invalid, "there is no such route"), "", ""},
		{E(Invalid, "the body has an unknown field; known are a, b"), ReasonUnknownField, ""},
		{E(Unauthenticated, "a signed request of an active user is needed"), ReasonKeyRefused, ""},
		{E(Unavailable, "this node cannot decide now: no leader"), ReasonNoQuorum, ""},
		{E(Conflict, "room ops was archived; an id is never used again"), ReasonRoomArchived, ""},
		{E(Conflict, "no").WithHint("unibusctl room set ops --durable"), ReasonNotDurable, "ops"},
		{E(Invalid, "no").WithHint("unibusctl room set ROOM --durable"), ReasonNotDurable, ""},
		{errors.New("no room ops"), "", ""},
		{nil, "", ""},
	} {
		if reason, room := ReasonOf(c.err); reason != c.reason || room != c.room {
			t.Errorf("%v: %q %q, want %q %q", c.err, reason, room, c.reason, c.room)
		}
	}
}
