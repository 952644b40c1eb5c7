package problem

import (
	"encoding/json"
	"net/http"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
)

// A reason reaches the client whatever the message says, but tells an unauthenticated caller nothing.
func TestReasonReachesClient(t *testing.T) {
	for code, want := range map[bus.Code]bus.Error{
		bus.NotFound:        {Reason: bus.ReasonNoRoom, Room: "ops"},
		bus.Unauthenticated: {Reason: bus.ReasonKeyRefused},
		bus.Internal:        {},
	} {
		p, _ := New(bus.E(code, "other words").WithRoomReason(bus.ReasonNoRoom, "ops"), "1")
		body, err := json.Marshal(p)
		if err != nil {
			t.Fatal(err)
		}
		reason, room := bus.ReasonOf(client.ErrorOf(p.Status, http.Header{"Content-Type": {"application/problem+json"}}, body))
		if reason != want.Reason || room != want.Room {
			t.Errorf("%s: %q %q from %s", code, reason, room, body)
		}
	}
}
