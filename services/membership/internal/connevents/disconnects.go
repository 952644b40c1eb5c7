package connevents

import (
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/connreport"
)

const (
	reasonSlowConsumer = "slow_consumer"
	reasonKicked       = "kicked"
	reasonExpired      = "session_expired"
)

// disconnectReason turns a server's words for the end of a connection into a reason (nats-server monitor.go, ClosedState).
func disconnectReason(serverWords string) string {
	switch serverWords {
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
	case "Authentication Failure":
		return "reloaded"
	}
	return strings.ReplaceAll(strings.ToLower(serverWords), " ", "_")
}

// isRoutine reports whether e is part of the life of a healthy program.
func isRoutine(e event) bool {
	switch e.Reason {
	case "client_closed", "session", "widened", "resumed", "shares_changed", "server_shutdown":
		return e.Kind == bus.Disconnect && !isFailingLink(e)
	}
	return false
}

const (
	// closingWait is how long the disconnect of a kicked connection waits for the auth service's report of the reason.
	closingWait = 8 * connreport.Interval
	// closingTTL is how long such a report waits for its disconnect.
	closingTTL = 30 * time.Second
	// maxWaiting bounds each of the two.
	maxWaiting = 64 << 10
)

type connID struct {
	server string
	cid    uint64
}

type closing struct {
	reason string
	at     time.Time
}

// kickMatcher finds the reason for each kick. A server says only "Kicked", and the auth service's report comes before or after
// that. It is safe for concurrent use.
type kickMatcher struct {
	mu       sync.Mutex
	closings map[connID]closing
	kicked   map[connID]event
}

func newKickMatcher() *kickMatcher {
	return &kickMatcher{closings: map[connID]closing{}, kicked: map[connID]event{}}
}

// noteClosing keeps the first reason for a connection. Each auth service may report one.
func (m *kickMatcher) noteClosing(c connreport.Closing, now time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	id := connID{c.Server, c.CID}
	if _, isKnown := m.closings[id]; !isKnown && len(m.closings) < maxWaiting {
		m.closings[id] = closing{c.Reason, now}
	}
}

func (m *kickMatcher) noteKicked(id connID, e event) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if len(m.kicked) < maxWaiting {
		m.kicked[id] = e
	}
}

// takeSettled returns the disconnects whose reason has arrived, or is no longer expected, the oldest first.
func (m *kickMatcher) takeSettled(now time.Time) (settled []event) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for id, e := range m.kicked {
		c, isReported := m.closings[id]
		if !isReported && now.Sub(e.Last) < closingWait {
			continue
		}
		if isReported {
			e.Reason = c.reason
		}
		settled = append(settled, e)
		delete(m.kicked, id)
	}
	maps.DeleteFunc(m.closings, func(_ connID, c closing) bool { return now.Sub(c.at) > closingTTL })
	slices.SortFunc(settled, func(a, b event) int { return a.Last.Compare(b.Last) })
	return settled
}
