package ui

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"unibus.internal/bus"
)

const (
	queuePollInterval    = 2 * time.Second
	emptyRoomInterval    = 20 * time.Second // between two looks at a room without queues
	consumerPollInterval = 6 * time.Second
	sampleInterval       = 5 * time.Second // between two points of a graph
	historyLength        = 15 * time.Minute

	// The number of rooms that one poll reads, with up to two requests each. That leaves most of the user's
	// rate limit for the page.
	maxPolledByMember, maxPolledByAdmin = 3, 16
)

// queueMonitor reads the queues and consumers of the user's rooms while a page shows them, and remembers their recent past. The
// API lists them by room, so each poll takes the rooms that have waited longest. It is safe for concurrent use.
type queueMonitor struct {
	server  *server
	changed notifier // notified when this user has changed a queue

	polling  sync.Mutex // one tab polls for all
	polledAt time.Time

	mu    sync.Mutex
	rooms map[bus.RoomID]roomQueues
}

// roomQueues is what was last read of one room.
type roomQueues struct {
	dueAt       time.Time
	err         error
	queues      []bus.QueueStatus
	consumers   []bus.ConsumerInfo // without the queues; only owners see them
	consumersAt time.Time
	history     map[string][]queueSample // by the name of the queue, oldest first
}

// queueSample is one point of a queue's graphs.
type queueSample struct {
	At      int64   `json:"at"` // milliseconds since 1970
	Waiting uint64  `json:"waiting"`
	Rate    float64 `json:"rate"` // deliveries per second since the previous point

	deliveries uint64
}

// addSample appends a point if one is due, and drops those that are too old.
func addSample(history []queueSample, q bus.QueueStatus, now time.Time) []queueSample {
	next := queueSample{At: now.UnixMilli(), Waiting: q.Waiting, deliveries: q.Deliveries}
	if len(history) == 0 {
		return []queueSample{next}
	}
	last := history[len(history)-1]
	elapsed := now.Sub(time.UnixMilli(last.At))
	switch {
	case q.Deliveries < last.deliveries, elapsed > historyLength: // another queue has got the name, or nobody has looked
		return []queueSample{next}
	case elapsed < sampleInterval:
		return history
	}
	next.Rate = float64(q.Deliveries-last.deliveries) / elapsed.Seconds()
	first := slices.IndexFunc(history, func(s queueSample) bool { return s.At >= next.At-historyLength.Milliseconds() })
	return append(slices.Clone(history[max(first, 0):]), next)
}

// queueRooms returns the rooms whose queues the user may see.
func (rm *roomManager) queueRooms() ([]bus.RoomGrant, error) {
	rm.mu.Lock()
	defer rm.mu.Unlock()
	if rm.me == nil {
		return nil, bus.E(bus.Unavailable, "your room list hasn't loaded yet")
	}
	return slices.DeleteFunc(slices.Clone(rm.me.Rooms), func(g bus.RoomGrant) bool { return !g.Durable || g.Topics != nil }), nil
}

// poll reads the rooms that are due, and returns what is known of all. A room that was never read is missing.
func (m *queueMonitor) poll(ctx context.Context, grants []bus.RoomGrant) map[bus.RoomID]roomQueues {
	m.polling.Lock()
	defer m.polling.Unlock()
	now := m.server.now()
	known := m.keepOnly(grants)
	if now.Sub(m.polledAt).Abs() < queuePollInterval*3/4 {
		return known
	}
	m.polledAt = now
	due := slices.DeleteFunc(slices.Clone(grants), func(g bus.RoomGrant) bool { return known[g.Room].dueAt.After(now) })
	slices.SortStableFunc(due, func(a, b bus.RoomGrant) int { return known[a.Room].dueAt.Compare(known[b.Room].dueAt) })
	limit := maxPolledByMember
	if m.server.manager.isAdmin() {
		limit = maxPolledByAdmin
	}
	var reading sync.WaitGroup
	for _, g := range due[:min(len(due), limit)] {
		reading.Go(func() { m.readRoom(ctx, g, known[g.Room]) })
	}
	reading.Wait()
	return m.keepOnly(grants)
}

// keepOnly forgets the rooms that the user has left, and returns the others.
func (m *queueMonitor) keepOnly(grants []bus.RoomGrant) map[bus.RoomID]roomQueues {
	m.mu.Lock()
	defer m.mu.Unlock()
	kept := map[bus.RoomID]roomQueues{}
	for _, g := range grants {
		if r, isKnown := m.rooms[g.Room]; isKnown {
			kept[g.Room] = r
		}
	}
	m.rooms = kept
	return maps.Clone(kept)
}

func (m *queueMonitor) readRoom(ctx context.Context, g bus.RoomGrant, before roomQueues) {
	var r roomQueues
	if !g.Encrypted {
		r.queues, r.err = m.server.API.QueueStatuses(ctx, g.Room)
	}
	now := m.server.now()
	switch {
	case r.err != nil, g.Role != bus.Owner:
	case now.Sub(before.consumersAt) < consumerPollInterval:
		r.consumers = before.consumers
		r.consumersAt = before.consumersAt
	default:
		r.consumers, r.err = m.server.API.Consumers(ctx, g.Room)
		r.consumers = slices.DeleteFunc(r.consumers, func(c bus.ConsumerInfo) bool { return c.NKey == "" })
		r.consumersAt = now
	}
	if errors.Is(ctx.Err(), context.Canceled) { // the tab has gone to another page, which says nothing about the room
		return
	}
	if code := bus.CodeOf(r.err); code == bus.NotFound || code == bus.Conflict { // archived, or the cluster has no queues yet
		r.err = nil
	}
	r.dueAt = now
	if r.err == nil && len(r.queues)+len(r.consumers) == 0 {
		r.dueAt = now.Add(emptyRoomInterval)
	}
	m.record(g.Room, r)
}

// record stores what was read of a room, and continues the history of its queues.
func (m *queueMonitor) record(id bus.RoomID, r roomQueues) {
	m.mu.Lock()
	defer m.mu.Unlock()
	before := m.rooms[id].history
	r.history = map[string][]queueSample{}
	if r.err != nil {
		r.history = before
	}
	for _, q := range r.queues {
		if r.err == nil {
			r.history[q.Name] = addSample(before[q.Name], q, m.server.now())
		}
	}
	m.rooms[id] = r
}

// observe continues the history of one queue, whose own page has read it, and returns that history.
func (m *queueMonitor) observe(q bus.QueueStatus) []queueSample {
	m.mu.Lock()
	defer m.mu.Unlock()
	r := m.rooms[q.Room]
	history := map[string][]queueSample{}
	maps.Copy(history, r.history) // other goroutines may still read the old map
	history[q.Name] = addSample(history[q.Name], q, m.server.now())
	r.history = history
	r.dueAt = time.Time{} // poll again at once, so that the list shows the user's repair
	m.rooms[q.Room] = r
	return history[q.Name]
}
