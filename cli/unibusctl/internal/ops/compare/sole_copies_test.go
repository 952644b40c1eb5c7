package compare

import (
	"fmt"
	"math"
	"testing"

	"unibus.internal/internal/natsd/appstream"
	"unibus.internal/internal/natsd/sys"
)

// Only a replica with wanted messages that both others have dropped is a sole copy. Lag and leftovers are not.
func TestWhichReplicaIsASoleCopy(t *testing.T) {
	type counts [3]uint64 // messages, first and last sequence number
	set := func(all ...counts) replicaSet {
		s := replicaSet{}
		for i, c := range all {
			s[fmt.Sprint("n", i+1)] = appstream.Replica{State: sys.ReplicaState{Messages: c[0], FirstSeq: c[1], LastSeq: c[2]}}
		}
		return s
	}
	full, holed, tail := counts{100, 1, 100}, counts{60, 1, 100}, counts{60, 41, 100}
	interest := appstream.Removal{Retention: "interest"}
	limits := appstream.Removal{Retention: "limits"}
	for name, c := range map[string]struct {
		samples []replicaSet
		rules   appstream.Removal
		want    string
	}{
		"two with gaps":       {[]replicaSet{set(holed, full, holed)}, limits, "n2"},
		"unread messages":     {[]replicaSet{set(full, tail, tail)}, interest, "n1"},
		"unknown settings":    {[]replicaSet{set(full, tail, tail)}, appstream.Removal{}, "n1"},
		"interest with TTLs":  {[]replicaSet{set(full, holed, holed)}, appstream.Removal{Retention: "interest", AllowsTTL: true}, "n1"},
		"limits with TTLs":    {[]replicaSet{set(full, holed, holed)}, appstream.Removal{Retention: "limits", AllowsTTL: true}, ""},
		"one with gaps":       {[]replicaSet{set(full, full, holed)}, interest, ""},
		"followers lag":       {[]replicaSet{set(full, counts{50, 1, 50}, counts{7, 1, 7})}, interest, ""},
		"removal lags":        {[]replicaSet{set(full, tail, tail), set(tail, counts{10, 91, 100}, counts{10, 91, 100})}, interest, ""},
		"acknowledged":        {[]replicaSet{set(full, tail, tail)}, appstream.Removal{Retention: "interest", AckFloor: 40}, ""},
		"no consumer":         {[]replicaSet{set(full, holed, holed)}, appstream.Removal{Retention: "interest", AckFloor: math.MaxUint64}, ""},
		"older than the rest": {[]replicaSet{set(full, tail, tail)}, limits, ""},
	} {
		got := soleHolder(c.samples)
		if got != "" && mayBeRightlyRemoved(c.samples[len(c.samples)-1], got, c.rules) {
			got = ""
		}
		if got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}
