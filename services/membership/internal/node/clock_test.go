package node

import (
	"testing"
	"time"
)

func TestNoDelayIsAWrongClock(t *testing.T) {
	isWrong := func(ahead, toPeers, fromPeers time.Duration) bool {
		in := healthInput{now: testStart, node: "n1"}
		for _, name := range []string{"n2", "n3"} {
			p := peer{
				lastSeen: testStart,
				Node:     name, Time: testStart.Add(-ahead - fromPeers), Ahead: map[string]int64{"n1": (ahead - toPeers).Milliseconds()},
			}
			p.updateClockOffset("n1", testStart)
			in.peers = append(in.peers, p)
		}
		_, found := in.clockFault()
		return found
	}
	delays := []time.Duration{0, 150 * time.Millisecond, 3 * time.Second, 9 * time.Second, time.Minute}
	for _, out := range delays {
		for _, in := range delays {
			for _, ahead := range []time.Duration{0, time.Second, -time.Second} {
				if isWrong(ahead, out, in) {
					t.Errorf("a clock that is %s ahead is wrong, with delays of %s and %s", ahead, out, in)
				}
			}
			if !isWrong(out+3*time.Second, out, in) || !isWrong(-in-3*time.Second, out, in) {
				t.Errorf("a clock that is 3 s beyond the delays of %s and %s is right", out, in)
			}
		}
	}
}

func TestOnlyARecentPeerConfirmsTheClock(t *testing.T) {
	for _, c := range []struct {
		node       string
		age, ahead time.Duration
		want       bool
	}{
		{"n2", 4 * time.Second, time.Second, true},
		{"n2", 0, 5 * time.Second, false},
		{"n2", 0, -5 * time.Second, false},
		{"n2", time.Minute, 0, false},
		{"n1", 0, 0, false},
	} {
		seen := testStart.Add(-c.age)
		n := Node{
			cfg:      Config{Node: "n1", Now: func() time.Time { return testStart }},
			allNodes: []peer{{lastSeen: seen, Node: c.node, Time: seen.Add(c.ahead)}},
		}
		if n.IsClockConfirmed() != c.want {
			t.Errorf("%+v: got the opposite", c)
		}
	}
}

func TestOnlyBothPeersContradictTheClock(t *testing.T) {
	for _, c := range []struct {
		age, n2, n3 time.Duration
		want        bool
	}{
		{time.Second, time.Hour, time.Hour, true},
		{time.Second, -time.Hour, -time.Hour, true},
		{time.Second, 5 * time.Second, 5 * time.Second, false},
		{time.Second, time.Hour, 0, false},
		{time.Minute, time.Hour, time.Hour, false},
	} {
		seen := testStart.Add(-c.age)
		n := Node{cfg: Config{Node: "n1", Now: func() time.Time { return testStart }}}
		for name, ahead := range map[string]time.Duration{"n1": time.Hour, "n2": c.n2, "n3": c.n3} {
			n.allNodes = append(n.allNodes, peer{lastSeen: seen, Node: name, Time: seen.Add(ahead)})
		}
		if n.IsClockContradicted() != c.want {
			t.Errorf("%+v: got the opposite", c)
		}
	}
}
