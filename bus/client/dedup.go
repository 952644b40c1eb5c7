package client

import (
	"strings"
	"time"

	"unibus.internal/bus"
)

const (
	// dedupWindow is the greatest time between two copies of a message. A server that is busy delivers
	// its copy some seconds after the other.
	dedupWindow = 10 * time.Second
	// maxDedupIDLength is the greatest length of a message id that is remembered.
	maxDedupIDLength = 64
	// minDedupEntries is how many messages a subscription remembers at least.
	minDedupEntries = 1024
)

// deduplicator remembers the newest messages of a room. Two servers can deliver the same
// message: one before a handover, the other after it. The zero value is empty.
type deduplicator struct{ newer, older map[messageKey]dedupEntry }

// messageKey identifies a message. It contains the sender, because otherwise a member could
// suppress a message of somebody else by its id.
type messageKey struct {
	sender bus.UserKey
	id     string
}

type dedupEntry struct {
	generation int
	at         time.Time
}

// isDuplicate records a message that arrived at now, and reports whether another connection has
// already delivered it. The same id over the same connection is no duplicate: the sender has published
// it again. During a handover (moving), no entry is evicted.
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
