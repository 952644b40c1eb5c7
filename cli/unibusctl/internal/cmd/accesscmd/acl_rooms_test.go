package accesscmd

import (
	"testing"

	"unibus.internal/bus"
)

func TestCanIExplainsAnswerForRooms(t *testing.T) {
	var member bus.AccessInfo
	member.User.Handle = "alice"
	member.Admitted = true
	member.Subscribe = []bus.SubjectRule{{Subject: "room.ops.>", Room: "ops", Role: bus.Reader}}

	withGrant := member
	withGrant.Grants = []bus.GrantInfo{{}}

	suspended := bus.AccessInfo{User: member.User, Reason: "suspended"}

	for _, tc := range []struct {
		info    bus.AccessInfo
		verb    string
		allowed bool
		reason  string
	}{
		{member, "subscribe", true, "reader of room ops"},
		{member, "publish", false, "alice has no right to publish this"},
		{withGrant, "publish", false, "alice has no right to publish this in rooms; --account asks about an account"},
		{suspended, "subscribe", false, "alice is not admitted: suspended"},
	} {
		answer := decideForRooms(tc.info, aclCanIOptions{verb: tc.verb, subject: "room.ops.x"})
		if answer.Allowed != tc.allowed || answer.Reason != tc.reason || (answer.Rule != nil) != tc.allowed {
			t.Errorf("got %+v, want allowed %v because %q", answer, tc.allowed, tc.reason)
		}
	}
}
