package messaging

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/term"
)

// leaderless is a cluster that has no leader until a time.
type leaderless struct{ until time.Time }

func (l leaderless) Room(context.Context, bus.RoomID) (*client.Room, error) {
	if time.Now().Before(l.until) {
		return nil, bus.E(bus.Unavailable, "no quorum")
	}
	return new(client.Room), nil
}

func TestOpenRoomOutlastsASplitVote(t *testing.T) {
	for name, c := range map[string]struct {
		outage, timeout time.Duration
		opens           bool
	}{
		"two elections":     {outage: 18 * time.Second, opens: true},
		"no quorum":         {outage: time.Minute},
		"shorter --timeout": {outage: 5 * time.Second, timeout: 2 * time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := &Session{Console: &term.Console{Timeout: c.timeout}}
			_, err := s.openRoom(t.Context(), leaderless{time.Now().Add(c.outage)}, "ops")
			if (err == nil) != c.opens {
				t.Errorf("%s: got %v", name, err)
			}
		})
	}
}
