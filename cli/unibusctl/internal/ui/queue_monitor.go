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
	emptyRoomInterval    = 20 * time.Second // between two polls of a room without queues
	consumerPollInterval = 6 * time.Second
	sampleInterval       = 5 * time.Second // between two points of a graph
	historyLength        = 15 * time.Minute
	currentFiguresAge    = 30 * time.Second // older figures are shown only with their age

	// The number of rooms that one poll reads, with up to two requests each. That leaves most of the user's
	// rate limit for the page.
	maxPolledByMember, maxPolledByAdmin = 3, 16
)

// queueMonitor polls the queues and consumers of the user's rooms while a page shows them, and keeps their recent
// history. The API lists them by room, so each poll takes the rooms that have waited longest. It is safe for concurrent
// use.
type queueMonitor struct {
	server  *server
	changed notifier // notified when this user has changed a queue

	polling  sync.Mutex // one tab polls for all
	polledAt time.Time

	mu    sync.Mutex
	rooms map[bus.RoomID]roomQueues
}

// roomQueues is the result of the last poll of one room.
type roomQueues struct {
	readAt      time.Time // zero: only history is known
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

// addSample returns a queue's graph history with a new point for q, if one is due, and without points older than
// historyLength. It doesn't modify history.
func addSample(history []queueSample, q bus.QueueStatus, now time.Time) []queueSample {
	next := queueSample{At: now.UnixMilli(), Waiting: q.Waiting, deliveries: q.Deliveries}
	if len(history) == 0 {
		return []queueSample{next}
	}

	last := history[len(history)-1]
	elapsed := now.Sub(time.UnixMilli(last.At))
	switch {
	case q.Deliveries < last.deliveries, elapsed > historyLength: // the queue was recreated, or hasn't been polled for a long time
		return []queueSample{next}
	case elapsed < sampleInterval:
		return history
	}

	// Rate is the deliveries per second since the previous point. first is the oldest point to keep.
	next.Rate = float64(q.Deliveries-last.deliveries) / elapsed.Seconds()
	first := slices.IndexFunc(history, func(s queueSample) bool { return s.At >= next.At-historyLength.Milliseconds() })
	return append(slices.Clone(history[max(first, 0):]), next)
}

// queueRooms returns the rooms whose queues the user may see: the durable ones in which they aren't limited to some
// topics.
func (rm *roomManager) queueRooms() ([]bus.RoomGrant, error) {
	rm.mu.Lock()
	defer rm.mu.Unlock()
	if rm.me == nil {
		return nil, bus.E(bus.Unavailable, "your room list hasn't loaded yet")
	}
	return slices.DeleteFunc(slices.Clone(rm.me.Rooms), func(g bus.RoomGrant) bool { return !g.Durable || g.Topics != nil }), nil
}

// poll refreshes the cached queue status of the user's rooms (grants) that are due for it, and returns the cached
// results for all those rooms. A room that has never been read is missing from the result.
func (m *queueMonitor) poll(ctx context.Context, grants []bus.RoomGrant) map[bus.RoomID]roomQueues {
	m.polling.Lock()
	defer m.polling.Unlock()

	now := m.server.now()
	sinceLastPoll := now.Sub(m.polledAt).Abs()
	if sinceLastPoll > currentFiguresAge { // no page has shown the queues for a while
		m.forgetFigures()
	}
	known := m.keepOnly(grants)
	if sinceLastPoll < queuePollInterval*3/4 {
		return known // another browser tab has just polled
	}
	m.polledAt = now

	// Read only the rooms that have waited longest, to stay within the user's rate limit.
	due := slices.DeleteFunc(slices.Clone(grants), func(g bus.RoomGrant) bool { return known[g.Room].dueAt.After(now) })
	slices.SortStableFunc(due, func(a, b bus.RoomGrant) int { return known[a.Room].dueAt.Compare(known[b.Room].dueAt) })
	limit := maxPolledByMember
	if m.server.manager.isAdmin() {
		limit = maxPolledByAdmin
	}

	var wg sync.WaitGroup
	for _, g := range due[:min(len(due), limit)] {
		wg.Go(func() { m.readRoom(ctx, g, known[g.Room]) })
	}
	wg.Wait()
	return m.keepOnly(grants)
}

// forgetFigures makes all rooms count as unread. It keeps the history for the graphs.
func (m *queueMonitor) forgetFigures() {
	m.mu.Lock()
	defer m.mu.Unlock()
	for id, r := range m.rooms {
		m.rooms[id] = roomQueues{history: r.history}
	}
}

// keepOnly drops the cached results of rooms that aren't in grants, and returns those of the rest that have been read.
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

	read := maps.Clone(kept)
	maps.DeleteFunc(read, func(_ bus.RoomID, r roomQueues) bool { return r.readAt.IsZero() })
	return read
}

// readRoom polls one room's queues and, for an owner, its consumers, and caches the result. previous is the room's last
// result.
func (m *queueMonitor) readRoom(ctx context.Context, grant bus.RoomGrant, previous roomQueues) {
	var result roomQueues
	if !grant.Encrypted { // an encrypted room has no queues
		result.queues, result.err = m.server.API.QueueStatuses(ctx, grant.Room)
	}

	now := m.server.now()
	switch {
	case result.err != nil, grant.Role != bus.Owner: // skip the consumers after an error; only owners can list them
	case now.Sub(previous.consumersAt) < consumerPollInterval:
		result.consumers = previous.consumers
		result.consumersAt = previous.consumersAt
	default:
		result.consumers, result.err = m.server.API.Consumers(ctx, grant.Room)
		result.consumers = slices.DeleteFunc(result.consumers, func(c bus.ConsumerInfo) bool { return c.NKey == "" }) // those without a user are queues
		result.consumersAt = now
	}

	if errors.Is(ctx.Err(), context.Canceled) { // the tab has navigated away, which says nothing about the room
		return
	}
	if code := bus.CodeOf(result.err); code == bus.NotFound || code == bus.Conflict { // the user has left the room, or it was archived
		result.err = nil
	}

	// Poll a room that has nothing to show less often.
	result.readAt = now
	result.dueAt = now
	if result.err == nil && len(result.queues)+len(result.consumers) == 0 {
		result.dueAt = now.Add(emptyRoomInterval)
	}
	m.record(grant.Room, result)
}

// record caches the result of polling a room, and extends the graph history of its queues. After an error, the history
// is kept as it is.
func (m *queueMonitor) record(id bus.RoomID, r roomQueues) {
	m.mu.Lock()
	defer m.mu.Unlock()

	previous := m.rooms[id].history
	r.history = map[string][]queueSample{}
	if r.err != nil {
		r.history = previous
	}
	for _, q := range r.queues {
		if r.err == nil {
			r.history[q.Name] = addSample(previous[q.Name], q, m.server.now())
		}
	}
	m.rooms[id] = r
}

// observe adds q, a status that the queue's detail page has fetched, to the queue's graph history, and returns that
// history.
func (m *queueMonitor) observe(q bus.QueueStatus) []queueSample {
	m.mu.Lock()
	defer m.mu.Unlock()

	r := m.rooms[q.Room]
	history := map[string][]queueSample{}
	maps.Copy(history, r.history) // other goroutines may still read the old map
	history[q.Name] = addSample(history[q.Name], q, m.server.now())
	r.history = history
	r.dueAt = time.Time{} // poll again immediately, so that the list reflects the user's changes
	m.rooms[q.Room] = r
	return history[q.Name]
}
