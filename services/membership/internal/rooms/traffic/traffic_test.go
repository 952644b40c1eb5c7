package traffic

import (
	"fmt"
	"maps"
	"testing"
	"time"

	"unibus.internal/bus"
)

// Each message of a user counts once: not what services send, and nothing from before the first measurement.
func TestFlowCountsEachMessageOnce(t *testing.T) {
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
	var r flowReader
	for i, step := range []struct {
		name        string
		server      string
		connections []connection
		recorded    int64
		want        Flow
	}{
		{"the past", "a", []connection{service(900), user(2, 1, 500)}, 300, Flow{}},
		{"only services", "a", []connection{service(1100), user(2, 1, 500)}, 300, Flow{}},
		{"7 plain and 20 durable ones", "a", []connection{service(1200), user(2, 1, 527)}, 320, Flow{27, 20}},
		{"a program that came and went", "a", []connection{service(1300), brief}, 320, Flow{4, 0}},
		{"it is still listed", "a", []connection{service(1400), brief}, 320, Flow{}},
		{"the service is read 3 messages later", "a", []connection{service(1500), user(2, 1, 537)}, 333, Flow{10, 13}},
		{"their sender catches up", "a", []connection{service(1600), user(2, 1, 540), brief}, 333, Flow{3, 0}},
		{"the last ones before a close", "a", []connection{service(1700), closed(user(2, 1, 542), 75)}, 333, Flow{2, 0}},
		{"a restart", "b", []connection{service(5), user(2, 85, 9000)}, 0, Flow{}},
	} {
		list := connectionList{ServerID: step.server, Now: at(10 * (i + 1)), Connections: step.connections}
		if got := r.update(list, map[subscriptionID]int64{{1, "7"}: step.recorded}); got != step.want {
			t.Errorf("%s: %+v, want %+v", step.name, got, step.want)
		}
	}
}

// One node counts the messages of plain rooms, and no other message, wherever and whenever it was delivered.
func TestLedgerCountsOnlyPlainMessages(t *testing.T) {
	type flows map[string]Flow
	for name, c := range map[string]struct {
		periods []flows
		want    string // who counts how many after each period
	}{
		"idle":               {[]flows{{"n1": {}, "n2": {}}}, ""},
		"only plain":         {[]flows{{"n1": {}, "n2": {300, 0}}}, "0:n1=300 "},
		"recorded elsewhere": {[]flows{{"n1": {90, 30}, "n2": {0, 29}, "n3": {0, 31}}, {"n1": {}}}, ""},
		"beside durable":     {[]flows{{"n1": {390, 30}, "n2": {0, 60}}, {"n1": {}}}, "0:n1=30 1:n1=270 "},
		"sender read first":  {[]flows{{"n1": {0, 30}, "n2": {0, 60}}, {"n1": {97, 0}}}, "1:n1=7 "},
		"sender read last":   {[]flows{{"n1": {90, 30}, "n2": {}}, {"n1": {}, "n2": {0, 60}}, {"n1": {}}}, ""},
		"a service has sent": {[]flows{{"n1": {0, 5}}, {"n1": {}}, {"n1": {7, 0}}}, "2:n1=7 "},
		"a deficit fades":    {[]flows{{"n1": {0, 4}}, {"n1": {9, 9}}, {"n1": {9, 9}}, {"n1": {9, 9}}, {"n1": {7, 0}}}, "4:n1=7 "},
		"the first one dies": {[]flows{{"n1": {}, "n2": {4, 0}}, {"n2": {5, 0}, "n3": {}}}, "0:n1=4 1:n2=5 "},
	} {
		meters := []*Meter{NewMeter("n1", nil), NewMeter("n2", nil), NewMeter("n3", nil)}
		tick := time.Date(2026, 12, 1, 0, 0, 0, 0, time.UTC)
		got := ""
		for i, period := range c.periods {
			for _, m := range meters {
				for node, flow := range period {
					m.AddFlow(node, flow, tick.Add(-time.Millisecond)) // the others' clocks are ahead
				}
				if n := m.takeNewPlainCount(tick); n != 0 {
					t.Errorf("%s: %d messages of a period whose flows are still arriving", name, n)
				}
				if n := m.takeNewPlainCount(tick.Add(Interval)); n != 0 {
					got += fmt.Sprintf("%d:%s=%d ", i, m.node, n)
				}
			}
			tick = tick.Add(Interval)
		}
		if got != c.want {
			t.Errorf("%s: %q, want %q", name, got, c.want)
		}
	}
}

// A durable room counts on its leader alone, and a restored one not with its old messages.
func TestRoomsCountOnTheirLeader(t *testing.T) {
	old, recent := time.Unix(1, 0), time.Unix(2, 0)
	before := map[bus.RoomID]RoomStream{
		"led": {10, false, old}, "followed": {10, true, old}, "idle": {10, true, old}, "rewound": {10, true, old}, "replaced": {10, true, old},
	}
	now := map[bus.RoomID]RoomStream{
		"led": {15, true, old}, "followed": {15, false, old}, "idle": {10, true, old}, "rewound": {2, true, old},
		"replaced": {1 << 50, true, recent}, "restored": {999, true, recent},
	}
	if got := storedSince(before, now); !maps.Equal(got, map[bus.RoomID]int64{"led": 5}) {
		t.Errorf("stored: %v", got)
	}
}
