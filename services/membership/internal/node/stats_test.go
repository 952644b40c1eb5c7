package node

import (
	"strings"
	"testing"
	"time"

	"unibus.internal/internal/natsd/appstream"
	"unibus.internal/internal/natsd/sys"
)

func TestLastingFaultOfARoomIsAWarning(t *testing.T) {
	m, now := statsCollector{node: "n3"}, time.Now()
	faults := []sys.StoreFault{
		{Kind: sys.FaultMissingStream, Stream: "ROOM_ops", Detail: "is not current: stream not found"},
		{Kind: sys.FaultCopying, Stream: "ROOM_new"},
	}
	if got := m.persistentFaults(faults, now); len(got) > 0 {
		t.Errorf("at once: %+v", got)
	}
	if got := m.persistentFaults(faults, now.Add(missingStreamTimeout)); len(got) != 1 ||
		got[0].Next != "unibusctl cluster refill n3 --stream ROOM_ops" {
		t.Errorf("after 30 s: %+v", got)
	}
}

func TestReplicaCopiesOnlyWhileItAdvances(t *testing.T) {
	var p stallDetector
	copying := []sys.StoreFault{{Kind: sys.FaultCopying, Stream: "shop/ORDERS"}}
	for i, c := range []struct {
		last      uint64
		isCopying bool
	}{{10, true}, {49, true}, {49, false}, {49, false}, {50, true}} {
		got := p.markStalled(copying, func(string) uint64 { return c.last })
		if (got[0].Kind == sys.FaultCopying) != c.isCopying {
			t.Errorf("measurement %d: %+v", i, got)
		}
	}
}

func TestLeaderlessStreamWarnsAfterAnElectionWouldHaveEnded(t *testing.T) {
	now := time.Now()
	replica := func(name, leader string) appstream.Replica {
		return appstream.Replica{Account: "shop", Name: name, Leader: leader}
	}
	c := appCollector{replicas: []appstream.Replica{replica("DEAD", ""), replica("ELSEWHERE", ""), replica("LED", "n2")}}
	isLedElsewhere := func(r appstream.Replica) bool { return r.Name == "ELSEWHERE" }
	if got := c.leaderless(isLedElsewhere, now); len(got) > 0 {
		t.Errorf("at once: %v", got)
	}
	later := now.Add(missingStreamTimeout)
	if got := c.warnings(c.leaderless(isLedElsewhere, later), later); len(got) != 1 || !strings.HasPrefix(got[0].What, "shop/DEAD has no leader") {
		t.Errorf("later: %v", got)
	}
}
