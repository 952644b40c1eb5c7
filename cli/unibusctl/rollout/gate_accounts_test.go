package rollout

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/sys"
	"unibus.internal/internal/appstream"
)

// The gate waits for a replica of an account only while the replica advances, and never for the gate's whole timeout. If the
// next step destroys a store, the gate fails instead of opening.
func TestGateWaitsForAccounts(t *testing.T) {
	copying := func(name string, lastSeq int) []lateReplica {
		return []lateReplica{{replicaID: replicaID{"n2", name}, isCopying: true, lastSeq: uint64(lastSeq)}}
	}
	dead := func(int) []lateReplica {
		return []lateReplica{{replicaID: replicaID{"n2", "shop/A"}, isCopying: true, isLeaderless: true}}
	}
	until := func(end int, late func(int) []lateReplica) func(int) []lateReplica {
		return func(second int) []lateReplica {
			if second >= end {
				return nil
			}
			return late(second)
		}
	}
	advancing := func(second int) []lateReplica { return copying("shop/A", second) }
	stuck := func(second int) []lateReplica { return copying("shop/A", min(second, 10)) }
	for name, c := range map[string]struct {
		late     func(second int) []lateReplica
		isStrict bool
		want     string
	}{
		"current":         {until(0, dead), false, "0 s: open"},
		"a copy ends":     {until(80, advancing), false, "80 s: open"},
		"no leader":       {dead, false, "30 s: open shop/A has no leader: it may be unavailable"},
		"a stuck copy":    {stuck, false, "40 s: open on n2, the copy of shop/A does not advance"},
		"an endless copy": {advancing, false, "91 s: open n2 is copying shop/A: it may be unavailable"},
		"a copy that fails at the same message": {
			func(second int) []lateReplica { return copying("shop/A", second%5) }, false, "34 s: open on n2, the copy",
		},
		"ever new streams": {
			func(second int) []lateReplica { return copying(fmt.Sprint("shop/", second/5), second) }, false, "91 s: open n2 is copying",
		},
		"one after the other": {
			func(second int) []lateReplica { return make([]lateReplica, max(0, 3-second/20)) }, false, "60 s: open",
		},
		"strict, a copy ends":     {until(110, advancing), true, "110 s: open"},
		"strict, an endless copy": {advancing, true, "closed"},
		"strict, no leader":       {dead, true, "60 s: cannot continue: shop/A has no leader"},
		"strict, a stuck copy":    {stuck, true, "70 s: cannot continue: on n2, the copy of shop/A does not advance"},
	} {
		start := time.Unix(1_000_000, 0)
		wait := newAccountsWait(start, gateTimeout, c.isStrict)
		got := "closed"
		for second := 0; second < 120 && got == "closed"; second++ {
			switch why, warning, err := wait.judge(c.late(second), start.Add(time.Duration(second)*time.Second)); {
			case err != nil:
				got = fmt.Sprintf("%d s: %v", second, err)
			case why == "":
				got = strings.TrimSpace(fmt.Sprintf("%d s: open %s", second, warning))
			}
		}
		if !strings.HasPrefix(got, c.want) || (strings.HasSuffix(c.want, "open") && got != c.want) {
			t.Errorf("%s: %q, want %q", name, got, c.want)
		}
	}
}

// A stream has no leader only if every server has answered, and none says that it leads.
func TestLateReplicaWithoutLeader(t *testing.T) {
	ledBy := func(leader string) []appstream.Replica {
		return []appstream.Replica{{AppStream: bus.AppStream{Account: "shop", Name: "A", Leader: leader}, State: sys.ReplicaState{LastSeq: 49}}}
	}
	for want, held := range map[string]map[string][]appstream.Replica{
		"n2 is copying shop/A at 49": {"n1": ledBy("n1"), "n2": ledBy("")},
		"shop/A has no leader at 49": {"n1": ledBy(""), "n2": ledBy("n1")},
		"n2 is copying shop/A at 0":  {"n1": ledBy("")},
	} {
		late := newLateReplica("n2", sys.StoreFault{Kind: sys.FaultCopying, Stream: "shop/A"}, held, 2)
		if got := fmt.Sprintf("%s at %d", late, late.lastSeq); got != want {
			t.Errorf("%q, want %q", got, want)
		}
	}
}
