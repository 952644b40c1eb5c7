package connevents

import (
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/account/connreport"
)

const (
	reasonSlowConsumer = "slow_consumer"
	reasonKicked       = "kicked"
	reasonExpired      = "session_expired"
)

// disconnectReason converts nats-server's description of why a connection closed (monitor.go, ClosedState) to a reason
// code.
func disconnectReason(serverText string) string {
	switch serverText {
	case "Slow Consumer (Pending Bytes)", "Slow Consumer (Write Deadline)":
		return reasonSlowConsumer
	case "Read Error", "Write Error":
		return "network"
	case "Maximum Message Payload Exceeded":
		return "max_payload"
	case "Parse Error", "Protocol Violation", "Maximum Control Line Exceeded", "Message Header Violation":
		return "protocol"
	case "Maximum Connections Exceeded", "Maximum Account Connections Exceeded":
		return "account_limit"
	case "Authentication Expired":
		return reasonExpired
	case "Authentication Failure": // how a configuration reload closes a client that it no longer authorizes
		return "reloaded"
	}
	return strings.ReplaceAll(strings.ToLower(serverText), " ", "_")
}

// isRoutine reports whether e is a disconnect that healthy applications go through as well.
func isRoutine(e event) bool {
	switch e.Reason {
	case "client_closed", "session", "widened", "resumed", "shares_changed", "server_shutdown":
		return e.Kind == bus.Disconnect && !isFailingLink(e)
	}
	return false
}

const (
	// kickReasonTimeout is how long a kick waits for the auth service to report its reason.
	kickReasonTimeout = 8 * connreport.Interval
	// kickReasonTTL is how long a reported reason waits for its kick.
	kickReasonTTL = 30 * time.Second
	// maxWaiting limits the number of waiting kicks, and of waiting reasons.
	maxWaiting = 64 << 10
)

type connID struct {
	server string
	cid    uint64
}

type kickReason struct {
	reason string
	at     time.Time
}

// kickMatcher finds the reason for each kicked connection. The server says only "Kicked", and the auth service's report
// can arrive before or after that. It is safe for concurrent use.
type kickMatcher struct {
	mu      sync.Mutex
	reasons map[connID]kickReason
	kicked  map[connID]event
}

func newKickMatcher() *kickMatcher {
	return &kickMatcher{reasons: map[connID]kickReason{}, kicked: map[connID]event{}}
}

// addReason stores why a connection is being closed. Each auth service may report a reason, and the first one wins.
func (m *kickMatcher) addReason(c connreport.Closing, now time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	id := connID{c.Server, c.CID}
	if _, isKnown := m.reasons[id]; !isKnown && len(m.reasons) < maxWaiting {
		m.reasons[id] = kickReason{c.Reason, now}
	}
}

func (m *kickMatcher) addKick(id connID, e event) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if len(m.kicked) < maxWaiting {
		m.kicked[id] = e
	}
}

// takeResolved removes and returns the kicks whose reason has arrived or is no longer expected, oldest first. A kick is
// a connection that the auth service had the server close. The server says only "Kicked", and the auth service reports
// the reason separately. takeResolved also discards expired reasons.
func (m *kickMatcher) takeResolved(now time.Time) (resolved []event) {
	m.mu.Lock()
	defer m.mu.Unlock()

	for id, e := range m.kicked {
		reported, isReported := m.reasons[id]
		if !isReported && now.Sub(e.Last) < kickReasonTimeout {
			continue
		}
		if isReported {
			e.Reason = reported.reason
		}
		resolved = append(resolved, e)
		delete(m.kicked, id)
	}

	maps.DeleteFunc(m.reasons, func(_ connID, c kickReason) bool { return now.Sub(c.at) > kickReasonTTL })
	slices.SortFunc(resolved, func(a, b event) int { return a.Last.Compare(b.Last) })
	return resolved
}
