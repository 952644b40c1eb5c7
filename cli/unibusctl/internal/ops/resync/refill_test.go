package resync

import (
	"testing"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/replica"
	"unibus.internal/internal/natsd/sys"
)

// TestRefillFromEqualNodesOnly: a new replica copies the stream's leader. So a
// node may be emptied only if all others were compared and hold the same data.
func TestRefillFromEqualNodesOnly(t *testing.T) {
	damaged := func(node string) replica.Comparison {
		return replica.Comparison{
			Stream:      "ROOM_" + node,
			Differences: []replica.Difference{{Node: node, Found: node + " lacks messages that the others hold"}},
		}
	}
	without := func(node string) replica.Comparison {
		return replica.Comparison{Stream: "ROOM_ops", Missing: []string{node}}
	}
	for name, c := range map[string]struct {
		compared       []replica.Comparison
		code           bus.Code
		found, missing int
	}{
		"whole":                {[]replica.Comparison{{Stream: "ROOM_ops"}}, "", 0, 0},
		"damaged":              {[]replica.Comparison{{Stream: "ROOM_ops"}, damaged("n3")}, "", 1, 0},
		"without a stream":     {[]replica.Comparison{without("n3")}, "", 0, 1},
		"another one, too":     {[]replica.Comparison{damaged("n3"), damaged("n2")}, bus.Conflict, 1, 0},
		"no two agree":         {[]replica.Comparison{damaged("")}, bus.Conflict, 0, 0},
		"another one is away":  {[]replica.Comparison{damaged("n3"), without("n2")}, bus.Unavailable, 1, 0},
		"only another is sick": {[]replica.Comparison{damaged("n1")}, bus.Conflict, 0, 0},
	} {
		v, err := collectDifferences("n3", c.compared)
		if bus.CodeOf(err) != c.code || len(v.Differences) != c.found || len(v.Missing) != c.missing {
			t.Errorf("%s: %+v, %v", name, v, err)
		}
	}
}

// TestSlowIsNotMissing: a replica that was not read in time is lost only if the node's own
// server says so, and two others hold it.
func TestSlowIsNotMissing(t *testing.T) {
	holds := func(streams ...string) map[string]sys.ReplicaState {
		out := map[string]sys.ReplicaState{}
		for _, s := range streams {
			out[s] = sys.ReplicaState{}
		}
		return out
	}
	all, ops := holds("ROOM_ops", "ROOM_a"), []string{"ROOM_ops"}
	for name, c := range map[string]struct {
		held   map[string]map[string]sys.ReplicaState
		faults []sys.StoreFault
		lost   bool
	}{
		"lost":                 {map[string]map[string]sys.ReplicaState{"n1": all, "n2": all, "n3": holds("ROOM_a")}, nil, true},
		"slow":                 {map[string]map[string]sys.ReplicaState{"n1": all, "n2": all, "n3": all}, nil, false},
		"there, and not run":   {map[string]map[string]sys.ReplicaState{"n1": all, "n2": all, "n3": all}, []sys.StoreFault{{Kind: sys.FaultMissingStream, Stream: "ROOM_ops"}}, true},
		"another is not run":   {map[string]map[string]sys.ReplicaState{"n1": all, "n2": all, "n3": all}, []sys.StoreFault{{Kind: sys.FaultMissingStream, Stream: "ROOM_a"}}, false},
		"only behind":          {map[string]map[string]sys.ReplicaState{"n1": all, "n2": all, "n3": all}, []sys.StoreFault{{Kind: sys.FaultBehind, Stream: "ROOM_ops"}}, false},
		"silent":               {map[string]map[string]sys.ReplicaState{"n1": all, "n2": all}, nil, false},
		"lost on two":          {map[string]map[string]sys.ReplicaState{"n1": all, "n2": holds(), "n3": holds()}, nil, false},
		"another one is quiet": {map[string]map[string]sys.ReplicaState{"n1": all, "n3": holds()}, nil, false},
	} {
		err := checkReplicasLost("n3", ops, c.held, map[string][]sys.StoreFault{"n3": c.faults})
		if want := map[bool]bus.Code{true: "", false: bus.Unavailable}[c.lost]; bus.CodeOf(err) != want {
			t.Errorf("%s: %v, want %q", name, err, want)
		}
	}
}
