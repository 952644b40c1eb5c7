package node

import (
	"encoding/json"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/natsd/sys"
)

// A stream reserves its max_bytes, and is filling only if it is not meant to be full.
func TestSumReplicas(t *testing.T) {
	replica := func(storage, retention, discard string, maxBytes, bytes int64) sys.JszStream {
		var s sys.JszStream
		s.Config = jsapi.StreamConfig{Storage: storage, Retention: retention, Discard: discard, MaxBytes: maxBytes}
		s.State.Bytes = uint64(bytes)
		return s
	}
	for what, c := range map[string]struct {
		replicas []sys.JszStream
		want     bus.AppReservations
	}{
		"full logs, and a stream without a limit": {
			[]sys.JszStream{replica("file", "limits", "old", 100, 100), replica("file", "limits", "old", 50, 0), replica("file", "limits", "new", -1, 7)},
			bus.AppReservations{Disk: bus.AppReservation{Reserved: 150, Unreserved: 7}},
		},
		"buckets": {
			[]sys.JszStream{replica("file", "limits", "new", 100, 80), replica("memory", "limits", "new", 10, 9)},
			bus.AppReservations{Disk: bus.AppReservation{Reserved: 100}, Memory: bus.AppReservation{Reserved: 10, Filling: true}},
		},
		"a work queue": {
			[]sys.JszStream{replica("file", "workqueue", "old", 100, 81)},
			bus.AppReservations{Disk: bus.AppReservation{Reserved: 100, Filling: true}},
		},
	} {
		if got := sumReplicas(c.replicas); got == nil || *got != c.want {
			t.Errorf("%s: %+v", what, got)
		}
	}
}

// The nodes' reservations add up. A partial sum would hide a lack of headroom, so they count only if all are known.
func TestAppReservationsNeedEveryNode(t *testing.T) {
	const own = `{"node":"n1","reservations":{"shop":{"disk":{"reserved":10,"unreserved":1,"filling":true}}}}`
	for other, want := range map[string]*bus.AppReservation{
		`{"node":"n2","reservations":{"shop":{"disk":{"reserved":20,"unreserved":2}}}}`: {Reserved: 30, Unreserved: 3, Filling: true},
		`{"node":"n2","reservations":{}}`:                                               {Reserved: 10, Unreserved: 1, Filling: true},
		`{"node":"n2","reservations":{"shop":null}}`:                                    nil,
		`{"node":"n2"}`:                   nil, // it has not measured
		`{"node":"n3","reservations":{}}`: nil, // n2 is silent
	} {
		n := &Node{
			stats:    map[string]*peerStats{},
			allNodes: []peer{{Node: "n1"}, {Node: "n2"}},
		}
		for _, text := range []string{own, other} {
			var stats nodeStats
			if err := json.Unmarshal([]byte(text), &stats); err != nil {
				t.Fatal(err)
			}
			n.stats[stats.Node] = &peerStats{nodeStats: stats}
		}
		got := n.AppReservations("shop")
		if (got == nil) != (want == nil) || (got != nil && got.Disk != *want) {
			t.Errorf("%s: got %+v, want %+v", other, got, want)
		}
	}
}
