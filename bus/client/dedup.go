package client

import (
	"strings"
	"time"

	"unibus.internal/bus"
)

const (
	// dedupWindow is the longest time between two copies of a message for the second to be recognized as a duplicate. A
	// busy server can deliver its copy several seconds late.
	dedupWindow = 10 * time.Second
	// maxDedupIDLength is the greatest length of a message id that is remembered.
	maxDedupIDLength = 64
	// minDedupEntries is the minimum number of recent messages that a subscription remembers in order to detect
	// duplicates.
	minDedupEntries = 1024
)

// deduplicator detects duplicates among a room's recent messages. When a Conn moves to a new NATS connection, the old
// and the new server can both deliver the same message. The zero value is ready to use.
type deduplicator struct{ newer, older map[messageKey]dedupEntry }

// messageKey identifies a message for deduplication. It includes the sender, so that a member cannot suppress another
// member's message by reusing its id.
type messageKey struct {
	sender bus.UserKey
	id     string
}

type dedupEntry struct {
	generation int
	at         time.Time
}

// isDuplicate records a message that arrived at now, and reports whether a different connection has already delivered
// it. generation identifies the connection. The same id on the same connection is not a duplicate, because the sender
// has published it again. moving is true while the Conn switches connections; no entries are evicted then.
func (c *deduplicator) isDuplicate(m messageKey, generation int, now time.Time, moving bool) bool {
	if m.id == "" || len(m.id) > maxDedupIDLength {
		return false
	}
	first, known := c.newer[m]
	if !known {
		first, known = c.older[m]
	}
	if known && first.generation != generation && now.Sub(first.at) < dedupWindow {
		return true
	}
	if c.newer == nil || len(c.newer) >= minDedupEntries && !moving {
		c.newer, c.older = map[messageKey]dedupEntry{}, c.newer
	}
	m.id = strings.Clone(m.id) // a part of the headers would keep all of them in memory
	c.newer[m] = dedupEntry{generation, now}
	return false
}
