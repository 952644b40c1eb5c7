package condition

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
)

// A problem is classified by its code alone, and every problem has an alert.
func TestProblemsAreClassifiedByCode(t *testing.T) {
	const lost = "1 durable rooms have lost their stored messages and take no new ones"
	for f, want := range map[bus.NodeFault]bus.FaultCode{
		{What: lost}:                             "unclassified",
		{What: lost, Code: DiskLow}:              "disk_low",
		{What: lost, Code: "of_a_newer_release"}: "of_a_newer_release",
	} {
		if got := Of(f); got.Code != want || got.Alert == "" {
			t.Errorf("%+v: got %+v, want %s with an alert", f, got, want)
		}
	}
}

func TestPublicListHidesNames(t *testing.T) {
	private := bus.NodeFault{Code: ReplicaFails, Stream: "ROOM_secret", What: "ROOM_secret fails", Next: "refill ROOM_secret"}
	list := ListPublic([]bus.NodeFault{{Code: RoomLost, What: "2 rooms"}}, []bus.NodeFault{private, private, {What: "secret"}})
	if len(list) != 3 || list[0].What != "2 rooms" || strings.Contains(fmt.Sprint(list), "secret") {
		t.Errorf("got %+v", list)
	}
}

func TestTimedConditionsClear(t *testing.T) {
	at := func(seconds int64) time.Time { return time.Unix(seconds, 0) }
	var recent Recent
	if recent.Observe(0, at(0)) || !recent.Observe(2, at(1)) || !recent.Observe(2, at(3600)) || recent.Observe(2, at(3601)) {
		t.Error("a failure must be reported for exactly an hour")
	}
	var lasting Lasting
	lasting.Observe(true, at(1))
	if lasting.Observe(true, at(61)) != time.Minute || lasting.Observe(false, at(62)) != 0 || lasting.Observe(true, at(63)) != 0 {
		t.Error("a break must restart the measurement")
	}
	var relay Relay
	relay.Receive([]byte(`[{"code":"disconnect_late"}]`), at(0))
	relay.Receive([]byte(`{`), at(1))
	if len(relay.Current(at(14))) != 1 || len(relay.Current(at(15))) != 0 {
		t.Error("a relayed condition must last for 15 seconds")
	}
}
