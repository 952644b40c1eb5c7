package node

import (
	"slices"
	"testing"

	"unibus.internal/services/membership/internal/node/suspect"
)

func TestResyncWaitsForVerifiedSources(t *testing.T) {
	const id = "shop/JOBS"
	verified := recoveryReport{Verifies: true, Verified: []string{id}}
	for name, c := range map[string]struct {
		n2        recoveryReport
		isUnfit   bool
		wantsWait bool
	}{
		"both have verified it":  {n2: verified},
		"one is still reading":   {n2: recoveryReport{Verifies: true, Verified: []string{"shop/OTHER"}}, wantsWait: true},
		"one runs rc.8":          {n2: recoveryReport{}},
		"one is known to be bad": {n2: recoveryReport{Verifies: true}, isUnfit: true},
	} {
		n := &Node{cfg: Config{Node: "n3"}}
		n.recovery.peers = map[string]peerReport{"n1": {recoveryReport: verified}, "n2": {recoveryReport: c.n2}}
		comparison := suspect.Comparison{Peers: []suspect.Peer{{Node: "n1", IsTrusted: true}, {Node: "n2", IsTrusted: !c.isUnfit}}}
		if got := n.awaitsVerificationLocked(id, comparison); got != c.wantsWait {
			t.Errorf("%s: the resync waits: %t", name, got)
		}
	}
}

func TestNodeVerifiesTheSuspectsOfItsPeers(t *testing.T) {
	n := &Node{cfg: Config{Node: "n3"}}
	n.recovery.peers = map[string]peerReport{
		"n1": {recoveryReport: recoveryReport{Doubted: []string{"shop/B", "shop/A"}}},
		"n2": {recoveryReport: recoveryReport{Doubted: []string{"shop/B"}}},
		"n3": {recoveryReport: recoveryReport{Doubted: []string{"shop/OWN"}}},
	}
	if got := n.streamsToVerifyLocked(); !slices.Equal(got, []string{"shop/A", "shop/B"}) {
		t.Errorf("it verifies %v", got)
	}
}
