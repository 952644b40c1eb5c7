package traffic

import (
	"maps"
	"testing"
	"time"

	"unibus.internal/bus"
)

// Each message of a plain room counts once: not what services send or are given, and nothing from before the first measurement.
func TestPlainMessagesCountOnce(t *testing.T) {
	at := func(second int) time.Time { return time.Date(2026, 12, 1, 0, 0, second, 0, time.UTC) }
	user := func(cid uint64, start int, sent int64) connection {
		return connection{CID: cid, Start: at(start), Sent: sent, Tags: []string{"user"}}
	}
	closed := func(c connection, stop int) connection {
		c.Stop = new(at(stop))
		return c
	}
	service := func(sent int64) connection { return connection{CID: 1, Sent: sent} }
	brief := closed(user(3, 31, 4), 32)
	var p plainCounter
	for i, step := range []struct {
		name        string
		server      string
		connections []connection
		recorded    int64
		want        int64
	}{
		{"the past", "a", []connection{service(900), user(2, 1, 500)}, 300, 0},
		{"only services", "a", []connection{service(1100), user(2, 1, 500)}, 300, 0},
		{"7 plain and 20 durable ones", "a", []connection{service(1200), user(2, 1, 527)}, 320, 7},
		{"a program that came and went", "a", []connection{service(1300), brief}, 320, 4},
		{"it is still listed", "a", []connection{service(1400), brief}, 320, 0},
		{"the service is read 3 messages later", "a", []connection{service(1500), user(2, 1, 537)}, 333, 0},
		{"their sender catches up", "a", []connection{service(1600), user(2, 1, 540), brief}, 333, 0},
		{"the last ones before a close", "a", []connection{service(1700), closed(user(2, 1, 542), 75)}, 333, 2},
		{"a restart", "b", []connection{service(5), user(2, 85, 9000)}, 0, 0},
	} {
		list := connectionList{ServerID: step.server, Now: at(10 * (i + 1)), Connections: step.connections}
		if got := p.advance(list, map[subscriptionID]int64{{1, "7"}: step.recorded}); got != step.want {
			t.Errorf("%s: %d messages, want %d", step.name, got, step.want)
		}
	}
}

// A durable room counts on its leader alone, and a restored one not with its old messages.
func TestRoomsCountOnTheirLeader(t *testing.T) {
	before := map[bus.RoomID]RoomStream{"led": {10, false}, "followed": {10, true}, "idle": {10, true}, "rewound": {10, true}}
	now := map[bus.RoomID]RoomStream{"led": {15, true}, "followed": {15, false}, "idle": {10, true}, "rewound": {2, true}, "restored": {999, true}}
	if got := storedSince(before, now); !maps.Equal(got, map[bus.RoomID]int64{"led": 5}) {
		t.Errorf("stored: %v", got)
	}
}
