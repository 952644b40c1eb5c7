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
//
// Copies come only over different connections, which is rare. So the recent messages are just appended to a list, which is
// indexed for dedupWindow after each change of the connection.
type deduplicator struct {
	newer, older []dedupEntry
	index        map[messageKey]dedupEntry // the newest entry of each key; nil while no copy can arrive
	generation   int                       // of the last message
	switchedAt   time.Time                 // when generation last changed
}

// messageKey identifies a message for deduplication. It includes the sender, so that a member cannot suppress another
// member's message by reusing its id.
type messageKey struct {
	sender bus.UserKey
	id     string
}

type dedupEntry struct {
	key        messageKey
	generation int
	at         time.Time
}

// isDuplicate records a message that arrived at now, and reports whether a different connection has already delivered
// it. generation identifies the connection. The same id on the same connection is not a duplicate, because the sender
// has published it again. moving is true while the Conn switches connections; no entries are evicted then.
func (d *deduplicator) isDuplicate(m messageKey, generation int, now time.Time, moving bool) bool {
	if m.id == "" || len(m.id) > maxDedupIDLength {
		return false
	}
	if generation != d.generation {
		d.generation = generation
		d.switchedAt = now
		if d.index == nil && len(d.newer) > 0 {
			d.buildIndex()
		}
	}
	if d.index != nil && now.Sub(d.switchedAt) >= dedupWindow {
		d.index = nil
	}
	if first, known := d.index[m]; known && first.generation != generation && now.Sub(first.at) < dedupWindow {
		return true
	}
	if len(d.newer) >= minDedupEntries && !moving {
		d.newer, d.older = d.older[:0], d.newer
		if cap(d.newer) > 2*minDedupEntries { // it has grown during a move to another connection
			d.newer = nil
		}
		if d.index != nil {
			d.buildIndex()
		}
	}
	m.id = strings.Clone(m.id) // a part of the headers would keep all of them in memory
	entry := dedupEntry{m, generation, now}
	d.newer = append(d.newer, entry)
	if d.index != nil {
		d.index[m] = entry
	}
	return false
}

func (d *deduplicator) buildIndex() {
	d.index = make(map[messageKey]dedupEntry, len(d.older)+len(d.newer))
	for _, entries := range [][]dedupEntry{d.older, d.newer} {
		for _, e := range entries {
			d.index[e.key] = e
		}
	}
}
