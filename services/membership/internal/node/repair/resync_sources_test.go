package repair

import (
	"slices"
	"testing"

	"unibus.internal/services/membership/internal/node/suspect"
)

func TestResyncWaitsForVerifiedSources(t *testing.T) {
	const id = "shop/JOBS"
	verified := Report{Verifies: true, Verified: []string{id}}
	for name, c := range map[string]struct {
		n2        Report
		isUnfit   bool
		wantsWait bool
	}{
		"both have verified it":  {n2: verified},
		"one is still reading":   {n2: Report{Verifies: true, Verified: []string{"shop/OTHER"}}, wantsWait: true},
		"one runs rc.8":          {n2: Report{}},
		"one is known to be bad": {n2: Report{Verifies: true}, isUnfit: true},
	} {
		m := &Manager{cfg: Config{Node: "n3"}}
		m.recovery.peers = map[string]peerReport{"n1": {Report: verified}, "n2": {Report: c.n2}}
		comparison := suspect.Comparison{Peers: []suspect.Peer{{Node: "n1", IsTrusted: true}, {Node: "n2", IsTrusted: !c.isUnfit}}}
		if got := m.awaitsVerificationLocked(id, comparison); got != c.wantsWait {
			t.Errorf("%s: the resync waits: %t", name, got)
		}
	}
}

func TestNodeVerifiesTheSuspectsOfItsPeers(t *testing.T) {
	m := &Manager{cfg: Config{Node: "n3"}}
	m.recovery.peers = map[string]peerReport{
		"n1": {Report: Report{Doubted: []string{"shop/B", "shop/A"}}},
		"n2": {Report: Report{Doubted: []string{"shop/B"}}},
		"n3": {Report: Report{Doubted: []string{"shop/OWN"}}},
	}
	if got := m.streamsToVerifyLocked(); !slices.Equal(got, []string{"shop/A", "shop/B"}) {
		t.Errorf("it verifies %v", got)
	}
}
