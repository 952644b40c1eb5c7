package callout

import (
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/lease"
	"unibus.internal/bus/stream"
	"unibus.internal/bus/sys"
)

// This file decides which instance answers a request.
//
// In one shared queue group a server would go on sending requests to a frozen instance until
// its pings time out. So each instance has a group of its own, and gets every request. The
// one on the node of the server claims it at once. The others stand by, and take it in turns
// if nobody has claimed it.
//
// Claims only save work. A server obeys the first answer and ignores later ones, and every
// answer has its own lease and hold.

const (
	// claimPrefix begins the subject of a claim in account CTRL. The sender's node follows,
	// and the payload is the reply subject of the request.
	claimPrefix = "unibus.ask.login."
	// replyPrefix begins the reply subject of a request. The sys.PeerID of its server follows.
	replyPrefix = "$SYS._INBOX."
	// standbyDelay is the length of one turn.
	standbyDelay = 300 * time.Millisecond
	// maxTurn leaves the last instance time to answer within the Deadline.
	maxTurn = 3
	// turnsTTL is the time for which the order of the instances is reused.
	turnsTTL = 250 * time.Millisecond
	// maxReply is longer than any reply subject of a server.
	maxReply = 64
	// maxRecent limits the memory of a recentSet.
	maxRecent = 64 << 10
)

// turns says how many turns an instance waits before it takes a request.
type turns struct {
	byServer map[string]int // by sys.PeerID, for the servers whose node has an instance
	other    int
}

// turnsOf orders the instances that hold a lease: first the one on the server's node, then
// the following ones by name. Older releases share one queue group and send no claims, so
// while one of them runs it comes before all others.
func turnsOf(self string, holders []lease.Holder) turns {
	nodes, first := []string{self}, 0
	for _, h := range holders {
		switch {
		case h.Service != "authcallout" || slices.Contains(nodes, h.Node):
		case h.Knows() < stream.Level8:
			first = 1
		default:
			nodes = append(nodes, h.Node)
		}
	}
	slices.Sort(nodes)
	at := slices.Index(nodes, self)
	t := turns{byServer: map[string]int{}, other: min(first+at, maxTurn)}
	for i, node := range nodes {
		t.byServer[sys.PeerID(node)] = min(first+(at-i+len(nodes))%len(nodes), maxTurn)
	}
	return t
}

// of returns the turn for the request with this reply subject.
func (t turns) of(reply string) int {
	if turn, ok := t.byServer[serverOf(reply)]; ok {
		return turn
	}
	return t.other
}

// serverOf returns the sys.PeerID of the server that waits on a reply subject.
func serverOf(reply string) string {
	server, _, _ := strings.Cut(strings.TrimPrefix(reply, replyPrefix), ".")
	return server
}

// dispatcher is the state of a Service that this file needs.
type dispatcher struct {
	holders func() []lease.Holder
	publish func(subject string, data []byte) error // in account CTRL
	after   func(time.Duration, func())
	claimed recentSet[string]    // reply subjects of requests that others have claimed
	owned   recentSet[string]    // those of them that the instance on the server's node has claimed
	opened  recentSet[effectKey] // connections that a server has admitted

	mu      sync.Mutex
	turns   turns
	ordered time.Time // when turns was computed
	moved   time.Time // when the queue was last empty, or a worker last took a request from it
}

// WatchClaims subscribes to the claims of the other instances, and sends its own, on a
// connection to account CTRL. Call it before Join.
func (s *Service) WatchClaims(control *nats.Conn) error {
	s.dispatch.publish = control.Publish
	if _, err := control.Subscribe(claimPrefix+"*", s.handleClaim); err != nil {
		return bus.E(bus.Unavailable, "cannot subscribe to the claims of other auth services: %w", err)
	}
	return nil
}

func (s *Service) handleClaim(m *nats.Msg) {
	node := strings.TrimPrefix(m.Subject, claimPrefix)
	if node == s.cfg.Node || len(m.Data) > maxReply {
		return
	}
	reply, now := string(m.Data), s.cfg.Now()
	s.dispatch.claimed.add(reply, now)
	if serverOf(reply) == sys.PeerID(node) {
		s.dispatch.owned.add(reply, now)
	}
}

// handleRequest takes a request now, or when this instance's turn has come.
func (s *Service) handleRequest(m *nats.Msg) {
	j := job{msg: m, respond: m.Respond, received: s.cfg.Now()}
	turn := s.turn(m.Reply, j.received)
	if turn == 0 {
		s.claim(j)
		return
	}
	j.standby = true
	s.dispatch.after(time.Duration(turn)*standbyDelay, func() {
		if s.Joined() {
			s.claim(j)
		}
	})
}

func (s *Service) turn(reply string, now time.Time) int {
	d := &s.dispatch
	d.mu.Lock()
	defer d.mu.Unlock()
	if now.Sub(d.ordered).Abs() >= turnsTTL {
		d.turns, d.ordered = turnsOf(s.cfg.Node, d.holders()), now
	}
	return d.turns.of(reply)
}

// claim queues a request that nobody else has claimed. It tells the others, unless it may not
// get to the request: the queue is full, or the workers hang, as on a log that nobody reads.
func (s *Service) claim(j job) {
	d := &s.dispatch
	if d.claimed.has(j.msg.Reply) {
		return
	}
	now := s.cfg.Now()
	if len(s.jobs) == 0 {
		d.noteMoved(now)
	}
	if s.enqueue(j) && !d.stalled(now) {
		_ = d.publish(claimPrefix+s.cfg.Node, []byte(j.msg.Reply)) // without it the request is answered twice
	}
}

func (d *dispatcher) noteMoved(now time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.moved = now
}

func (d *dispatcher) stalled(now time.Time) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return now.Sub(d.moved) > 2*standbyDelay
}

// recentSet remembers each key for at least staleAfter, unless there are very many. It needs no
// timer, so it costs nothing while nobody logs in. It is safe for concurrent use.
type recentSet[K comparable] struct {
	mu           sync.Mutex
	newer, older map[K]bool
	began        time.Time // of newer
}

func (r *recentSet[K]) add(k K, now time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.newer == nil || now.Sub(r.began) > staleAfter || len(r.newer) >= maxRecent {
		r.newer, r.older, r.began = map[K]bool{}, r.newer, now
	}
	r.newer[k] = true
}

func (r *recentSet[K]) has(k K) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.newer[k] || r.older[k]
}
