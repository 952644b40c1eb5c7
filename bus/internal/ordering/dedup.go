package ordering

import (
	"strings"
	"time"

	"unibus.internal/bus"
)

const (
	// DedupWindow is the longest time between two copies of a message for the second to be recognized as a duplicate. A
	// busy server can deliver its copy several seconds late.
	DedupWindow = 10 * time.Second
	// MaxDedupIDLength is the greatest length of a message id that is remembered.
	MaxDedupIDLength = 64
	// dedupListSize is the minimum number of recent messages that a subscription remembers in order to detect
	// duplicates.
	dedupListSize = 1024
)

// Deduplicator detects duplicates among a room's recent messages. When a Conn moves to a new NATS connection, the old
// and the new server can both deliver the same message. The zero value is ready to use.
//
// Duplicates come only over different connections, which is rare. So the recent messages are just appended to a list,
// which is indexed for DedupWindow after each change of the connection.
type Deduplicator struct {
	recent, previous []dedupEntry              // when recent is full, it replaces previous
	index            map[MessageKey]dedupEntry // the newest entry of each key; nil while no copy can arrive
	generation       int                       // of the last message
	switchedAt       time.Time                 // when generation last changed
}

// MessageKey identifies a message for deduplication. It includes the sender, so that a member cannot suppress another
// member's message by reusing its id.
type MessageKey struct {
	Sender bus.UserKey
	ID     string
}

type dedupEntry struct {
	key        MessageKey
	generation int
	at         time.Time
}

// IsDuplicate records a message that arrived at now, and reports whether a different connection has already delivered
// it. That can happen when the Conn switches connections, because both receive for a moment. generation identifies the
// connection. The same id on the same connection is not a duplicate, because the sender has published it again.
//
// Messages are remembered in two lists: recent, and previous, which is the last recent list that filled up. Switches
// are rare, so normally a message is only appended. index, a map for searching both lists, exists only for DedupWindow
// after a switch.
//
// isSwitching is true during a switch, when no messages may be forgotten.
func (d *Deduplicator) IsDuplicate(key MessageKey, generation int, now time.Time, isSwitching bool) bool {
	if key.ID == "" || len(key.ID) > MaxDedupIDLength {
		return false
	}

	// Build the index when a message comes from a different connection than the last, and drop it when the window is
	// over.
	if generation != d.generation {
		d.generation = generation
		d.switchedAt = now
		if d.index == nil && len(d.recent) > 0 {
			d.buildIndex()
		}
	}
	if d.index != nil && now.Sub(d.switchedAt) >= DedupWindow {
		d.index = nil
	}

	// Without an index, the lookup in the nil map finds nothing, which is right because no duplicates can arrive then.
	if earlier, known := d.index[key]; known && earlier.generation != generation && now.Sub(earlier.at) < DedupWindow {
		return true
	}

	// Limit the memory use: once the recent list is full, forget the previous list and reuse its array.
	if len(d.recent) >= dedupListSize && !isSwitching {
		d.recent, d.previous = d.previous[:0], d.recent
		if cap(d.recent) > 2*dedupListSize { // don't keep an array that has grown during a switch
			d.recent = nil
		}
		if d.index != nil {
			d.buildIndex()
		}
	}

	// Remember the message. Copy the id, because a substring of the headers would keep all of them in memory.
	key.ID = strings.Clone(key.ID)
	entry := dedupEntry{key, generation, now}
	d.recent = append(d.recent, entry)
	if d.index != nil {
		d.index[key] = entry
	}
	return false
}

// buildIndex indexes the remembered messages by key. If a key occurs twice, the newer entry wins.
func (d *Deduplicator) buildIndex() {
	d.index = make(map[MessageKey]dedupEntry, len(d.previous)+len(d.recent))
	for _, entries := range [][]dedupEntry{d.previous, d.recent} {
		for _, e := range entries {
			d.index[e.key] = e
		}
	}
}
