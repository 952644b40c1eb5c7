package client

import (
	"context"
	"strconv"
	"strings"
	"sync"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nuid"

	"unibus.internal/bus"
	"unibus.internal/bus/internal/ordering"
	"unibus.internal/bus/wire/protocol"
)

// maxSeenResponses limits how many response ids a request remembers for deduplication, so that a responder cannot
// exhaust memory with made-up ids.
const maxSeenResponses = 64 << 10

// responseInbox receives the responses to all live requests of a Conn. Its subscription moves when the Conn switches to
// a new NATS connection, so pending requests survive the switch. The zero value is ready to use.
type responseInbox struct {
	senders bus.Senders

	subscribeMu sync.Mutex
	prefix      string // empty before the first request

	mu     sync.Mutex // also guards the queues
	lastID uint64
	queues map[string]*responseQueue
}

// responseQueue holds the responses to one request until the requester takes them.
type responseQueue struct {
	inbox   *responseInbox
	id      string
	subject string
	arrived chan struct{}

	pending    []*nats.Msg
	size       int                // bytes in pending
	seen       map[[2]string]bool // responders and message ids, because a response can arrive twice while the Conn switches connections
	overflowed bool
}

// open returns a response queue, with its own reply subject, for a new request. The caller must close it.
func (in *responseInbox) open(c *Conn) (*responseQueue, error) {
	in.subscribeMu.Lock()
	defer in.subscribeMu.Unlock()

	// Subscribe to the inbox on first use.
	if in.prefix == "" {
		prefix := protocol.InboxPrefix(c.key) + "." + nuid.Next() + "."
		deliver := func(m *nats.Msg) { in.deliver(strings.TrimPrefix(m.Subject, prefix), m) }
		if _, err := c.subscribe(&Subscription{conn: c, subject: prefix + "*", rawHandler: deliver}); err != nil {
			return nil, err
		}
		in.prefix = prefix
	}

	in.mu.Lock()
	defer in.mu.Unlock()
	if in.queues == nil {
		in.queues = map[string]*responseQueue{}
	}
	in.lastID++
	id := strconv.FormatUint(in.lastID, 36)
	q := &responseQueue{inbox: in, id: id, subject: in.prefix + id, arrived: make(chan struct{}, 1), seen: map[[2]string]bool{}}
	in.queues[id] = q
	return q, nil
}

// deliver queues the response m for the request with the given id. It drops duplicates, and responses to requests that
// have finished. Once a queue has overflowed, all its later responses are dropped.
func (in *responseInbox) deliver(id string, m *nats.Msg) {
	in.mu.Lock()
	defer in.mu.Unlock()
	q := in.queues[id]
	if q == nil || q.overflowed {
		return
	}

	if messageID := m.Header.Get(messageIDHeader); messageID != "" && len(messageID) <= ordering.MaxDedupIDLength {
		// Copy the strings, so that they don't keep all headers in memory.
		key := [2]string{strings.Clone(m.Header.Get(protocol.ResponderHeader)), strings.Clone(messageID)}
		if q.seen[key] {
			return
		}
		if len(q.seen) == maxSeenResponses {
			clear(q.seen)
		}
		q.seen[key] = true
	}

	q.overflowed = q.size+m.Size() > maxPendingBytes
	if !q.overflowed {
		q.pending = append(q.pending, m)
		q.size += m.Size()
	}
	notify(q.arrived)
}

func (q *responseQueue) close() {
	q.inbox.mu.Lock()
	defer q.inbox.mu.Unlock()
	delete(q.inbox.queues, q.id)
}

// next removes and returns the oldest queued response, and waits for one if necessary. A response that arrived in time
// is returned even if ctx has been canceled since. denied is closed if the server denies permission for the request,
// and next then returns errDenied.
func (q *responseQueue) next(ctx context.Context, c *Conn, denied <-chan struct{}) (*nats.Msg, error) {
	for {
		if ctx.Err() != nil {
			q.close() // accept no more, or a responder that keeps sending would keep the request alive
		}
		if m, err := q.take(); m != nil || err != nil {
			return m, err
		}

		select {
		case <-q.arrived:
		case <-denied:
			return nil, errDenied
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-c.activeCtx.Done():
			if c.Status() == Revoked {
				return nil, errRevoked(c.key)
			}
			return nil, bus.E(bus.Unavailable, "the connection is closed")
		}
	}
}

// take removes and returns the oldest response. If there is none, it returns an error if responses were dropped, and
// otherwise nil and no error.
func (q *responseQueue) take() (*nats.Msg, error) {
	q.inbox.mu.Lock()
	defer q.inbox.mu.Unlock()
	switch {
	case len(q.pending) > 0:
		m := q.pending[0]
		q.pending[0] = nil // otherwise the array would keep it in memory
		q.pending = q.pending[1:]
		q.size -= m.Size()
		return m, nil
	case q.overflowed:
		return nil, bus.E(bus.Unavailable, "responses were dropped, because this program reads them too slowly")
	}
	return nil, nil
}
