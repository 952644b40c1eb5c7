package gate

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/internal/natsd/copyprogress"
	"unibus.internal/internal/natsd/sys"
)

// streamAt is a stream whose replica on n2 is late.
type streamAt struct {
	name           string
	onN2, onLeader int // last sequence numbers
	isLeaderless   bool
}

// surveyOf returns what two servers say of these streams. Each message has 1 MiB.
func surveyOf(serverID string, streams ...streamAt) replicaSurvey {
	s := replicaSurvey{
		accounts: map[string][]sys.StoreFault{"n1": nil, "n2": nil},
		positions: copyprogress.Positions{
			"n1": {Replicas: map[string]copyprogress.Position{}},
			"n2": {ID: serverID, Replicas: map[string]copyprogress.Position{}},
		},
	}
	for _, at := range streams {
		position := func(lastSeq int, peer string) copyprogress.Position {
			return copyprogress.Position{
				Group: "group of " + at.name, LastSeq: uint64(lastSeq), Bytes: uint64(lastSeq) << 20, Peers: []string{peer},
				IsLeader: peer == "n2" && !at.isLeaderless,
			}
		}
		s.accounts["n2"] = append(s.accounts["n2"], sys.StoreFault{Kind: sys.FaultCopying, Stream: at.name})
		s.positions["n1"].Replicas[at.name] = position(at.onLeader, "n2")
		s.positions["n2"].Replicas[at.name] = position(at.onN2, "n1")
	}
	return s
}

// The gate waits for a replica of an account while it advances, up to the messages that its stream had at the start. If the next step
// destroys a store, the gate fails instead of opening.
func TestGateWaitsForAccounts(t *testing.T) {
	type course = func(second int) replicaSurvey
	copyOf := func(onN2, onLeader int) replicaSurvey { return surveyOf("", streamAt{"shop/A", onN2, onLeader, false}) }
	copyUpTo := func(end int) course {
		return func(second int) replicaSurvey {
			if second >= end {
				return surveyOf("")
			}
			return copyOf(second, end)
		}
	}
	dead := func(int) replicaSurvey { return surveyOf("", streamAt{"shop/A", 0, 1, true}) }
	stuck := func(second int) replicaSurvey { return copyOf(min(second, 10), 100) }
	fasterWriter := func(second int) replicaSurvey { return copyOf(second, 200+2*second) }
	newStreams := func(second int) replicaSurvey {
		return surveyOf("", streamAt{fmt.Sprint("shop/", second/5), second % 5, 5, false})
	}
	limited := Options{GateTimeout: 20 * time.Second}
	strict := Options{WaitsForAccounts: true}
	for name, c := range map[string]struct {
		course  course
		options Options
		want    string
	}{
		"current":          {copyUpTo(0), Options{}, "0 s: open"},
		"a long copy":      {copyUpTo(900), Options{}, "900 s: open"},
		"no leader":        {dead, Options{}, "30 s: open shop/A has no leader: it may be unavailable"},
		"a stuck copy":     {stuck, Options{}, "40 s: open on n2, the copy of shop/A does not advance, at 10.0 of 100.0 MiB"},
		"a faster writer":  {fasterWriter, Options{}, "230 s: open n2 is copying shop/A, and has 230.0 of 660.0 MiB: it may be unavailable"},
		"ever new streams": {newStreams, Options{}, "35 s: open n2 is copying shop/7"},
		"a copy that fails at the same message": {
			func(second int) replicaSurvey { return copyOf(second%5, 100) }, Options{}, "34 s: open on n2, the copy",
		},
		"a copy that a restart begins anew": {
			func(second int) replicaSurvey {
				if second >= 190 {
					return surveyOf("")
				}
				if second >= 90 {
					return surveyOf("second start", streamAt{"shop/A", second - 90, 100, false})
				}
				return copyOf(second, 100)
			}, Options{}, "190 s: open",
		},
		"one after the other": {
			func(second int) replicaSurvey {
				return surveyOf("", []streamAt{{name: "shop/A"}, {name: "shop/B"}, {name: "shop/C"}}[min(second/20, 3):]...)
			}, Options{}, "60 s: open",
		},
		"a timeout, a long copy": {copyUpTo(900), limited, "20 s: closed n2 is copying shop/A, and has 19.0 of 900.0 MiB"},
		"a timeout, an election during a copy": {
			func(second int) replicaSurvey {
				return surveyOf("", streamAt{"shop/A", min(second, 14), 100, second > 14})
			},
			limited, "20 s: closed shop/A has no leader",
		},
		"a timeout, no leader":    {dead, limited, "16 s: open shop/A has no leader"},
		"a timeout, new streams":  {newStreams, limited, "16 s: open n2 is copying shop/3"},
		"strict, a long copy":     {copyUpTo(900), strict, "900 s: open"},
		"strict, a faster writer": {fasterWriter, strict, "320 s: closed n2 is copying"},
		"strict, no leader":       {dead, strict, "60 s: cannot continue: shop/A has no leader"},
		"strict, a stuck copy":    {stuck, strict, "70 s: cannot continue: on n2, the copy of shop/A does not advance"},
	} {
		got := runAccountsWait(c.course, c.options)
		if !strings.HasPrefix(got, c.want) || (strings.HasSuffix(c.want, "open") && got != c.want) {
			t.Errorf("%s: %q, want %q", name, got, c.want)
		}
	}
}

// runAccountsWait asks once a second, as the gate of an otherwise healthy cluster does, and describes the outcome.
func runAccountsWait(course func(second int) replicaSurvey, o Options) string {
	start := time.Unix(1_000_000, 0)
	wait := newAccountsWait(start, o)
	end := start.Add(wait.timeout)
	lastWhy := ""
	for second := range 2000 {
		now := start.Add(time.Duration(second) * time.Second)
		if !now.Before(end) {
			return fmt.Sprintf("%d s: closed %s", second, lastWhy)
		}
		survey := course(second)
		late := survey.laggingReplicas("")
		wait.recordTargets(survey.positions, now)
		if wait.observe(late, now) && o.GateTimeout == 0 {
			end = now.Add(wait.timeout)
		}
		why, warning, err := wait.evaluate(late, now)
		switch {
		case err != nil:
			return fmt.Sprintf("%d s: %v", second, err)
		case why == "":
			return strings.TrimSpace(fmt.Sprintf("%d s: open %s", second, warning))
		}
		lastWhy = why
	}
	return "closed for ever"
}

// A copy that has stood still because its node was restarting gets the whole grace period again.
func TestRestartIsNoStalledCopy(t *testing.T) {
	now := time.Unix(1_000_000, 0)
	wait := newAccountsWait(now, Options{})
	late := surveyOf("", streamAt{"shop/A", 10, 100, false}).laggingReplicas("")
	_, _, _ = wait.evaluate(late, now)
	wait.interrupt()
	if why, warning, _ := wait.evaluate(late, now.Add(time.Minute)); why != "n2 is copying shop/A, and has 10.0 of 100.0 MiB" {
		t.Errorf("closed for %q, and warns %q", why, warning)
	}
}

// A server whose positions are unknown keeps the gate closed, and no stream counts as leaderless meanwhile.
func TestSilentServerProvesNothing(t *testing.T) {
	survey := surveyOf("", streamAt{"shop/A", 10, 100, false})
	inv := &inventory.Inventory{Nodes: []inventory.Node{{Name: "n1"}, {Name: "n2"}}}
	if why := survey.describeUnresponsive(inv, ""); why != "" {
		t.Error(why)
	}
	delete(survey.positions, "n1")
	if why := survey.describeUnresponsive(inv, ""); why != "the server of n1 does not answer" || survey.describeUnresponsive(inv, "n1") != "" {
		t.Errorf("closed for %q", why)
	}
	if late := survey.laggingReplicas(""); len(late) != 1 || late[0].isLeaderless {
		t.Errorf("%+v", late)
	}
}

// The gate lets a node notice the end of a copy for which it has waited, and of no other.
func TestGateLingersOnlyAfterItsOwnCopy(t *testing.T) {
	start := time.Unix(1_000_000, 0)
	wait := newAccountsWait(start, Options{})
	if wait.mayHaveJustFinished(start) {
		t.Error("it lingers without having waited")
	}
	survey := surveyOf("", streamAt{"shop/A", 10, 100, false})
	wait.recordTargets(survey.positions, start)
	wait.observe(survey.laggingReplicas(""), start)
	end := start.Add(20 * time.Second)
	wait.observe(nil, end)
	if !wait.mayHaveJustFinished(end) || wait.mayHaveJustFinished(end.Add(8*time.Second)) {
		t.Error("it does not linger for 8 s after the copy")
	}
}
