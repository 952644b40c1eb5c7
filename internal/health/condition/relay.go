package condition

import (
	"encoding/json"
	"slices"
	"sync"
	"time"

	"unibus.internal/bus"
)

// RelayInterval is how often an auth service repeats its conditions. It sends nothing while it has none.
const RelayInterval = 5 * time.Second

// RelaySubject carries a JSON list of bus.NodeFault from a node's auth service to its membership service, which reports them. It
// has the form unibus.ask.*.*, which accounts.conf allows.
func RelaySubject(node string) string { return "unibus.ask.conditions." + node }

// WrongKeysSubject carries the name of a node whose auth service couldn't open a server's authorization request, because
// the two have different callout keys. peerID is the sys.PeerID of that server, whose membership service subscribes.
func WrongKeysSubject(peerID string) string { return "unibus.ask.wrong-keys." + peerID }

// Relay keeps the last list received on RelaySubject until it expires. The zero value is ready, and safe for concurrent use.
type Relay struct {
	mu         sync.Mutex
	faults     []bus.NodeFault
	receivedAt time.Time
}

// Receive stores the list of conditions in data, a message from RelaySubject. It ignores a malformed message.
func (r *Relay) Receive(data []byte, now time.Time) {
	var faults []bus.NodeFault
	if json.Unmarshal(data, &faults) != nil {
		return
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	r.faults = faults
	r.receivedAt = now
}

// Current returns the conditions that the auth service is still repeating. It tolerates one lost message.
func (r *Relay) Current(now time.Time) []bus.NodeFault {
	r.mu.Lock()
	defer r.mu.Unlock()
	if now.Sub(r.receivedAt) >= 3*RelayInterval {
		return nil
	}
	return slices.Clone(r.faults)
}
