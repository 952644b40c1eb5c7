package callout

import (
	"cmp"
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

// This file decides which auth service instance handles a request.
//
// In one shared queue group a server would keep sending requests to a frozen instance until its pings time out. So each
// instance has its own group and receives every request. The instance on the server's node claims the request
// immediately. The others stand by, and take over one after another if nobody has claimed it.
//
// Claims avoid duplicate work, and keep the other instances from closing the login (undecided.go). No admission depends on them:
// a server uses the first response and ignores later ones, and every response has its own lease and hold.

const (
	// claimPrefix is the subject prefix, in account CTRL, on which an instance announces (claims) that it is handling
	// an authorization request. The sender's node name follows the prefix. The payload is the request's reply subject.
	claimPrefix = "unibus.ask.login."
	// withdrawalPrefix is like claimPrefix, for withdrawing the claim to a request that the sender will not answer.
	// If claims arrive late, several instances claim one request. Without a withdrawal, each would then leave it to
	// the others to close the login.
	withdrawalPrefix = "unibus.ask.undecided."
	// replyPrefix is the prefix of an authorization request's reply subject. It is followed by the sys.PeerID of the
	// server that sent the request.
	replyPrefix = "$SYS._INBOX."
	// standbyDelay is how long each standby instance waits for the preceding instance to announce that it is handling a
	// request.
	standbyDelay = 300 * time.Millisecond
	// maxStandbyRank is the largest number of standbyDelay periods that an instance waits before handling a request. It
	// lets the last instance still respond within Deadline.
	maxStandbyRank = 3
	// standbyOrderTTL is how long the order of the instances is cached.
	standbyOrderTTL = 250 * time.Millisecond
	// maxReplySubjectLen is an upper bound on the length of an authorization request's reply subject.
	maxReplySubjectLen = 64
	// maxRecentKeys limits the memory of a recentSet.
	maxRecentKeys = 64 << 10
)

// standbyOrder holds this instance's standby rank: how many standbyDelay periods it waits before it handles a request.
type standbyOrder struct {
	byServer    map[string]int // by sys.PeerID, for the servers whose node has an instance
	defaultRank int
}

// newStandbyOrder computes, for each server, the position of node self in the order in which auth service instances
// take over that server's requests. Only instances that hold a lease are included. The instance on the server's node
// comes first, and the others follow by name, wrapping around. Instances of older releases share one queue group and do
// not announce which requests they handle, so while one is running it precedes all others.
func newStandbyOrder(self string, holders []lease.Holder) standbyOrder {
	nodes := []string{self}
	first := 0
	for _, h := range holders {
		switch {
		case h.Service != "authcallout" || slices.Contains(nodes, h.Node):
		case h.MaxLevel() < stream.Level8:
			first = 1
		default:
			nodes = append(nodes, h.Node)
		}
	}
	slices.Sort(nodes)
	at := slices.Index(nodes, self)
	t := standbyOrder{byServer: map[string]int{}, defaultRank: min(first+at, maxStandbyRank)}
	for i, node := range nodes {
		t.byServer[sys.PeerID(node)] = min(first+(at-i+len(nodes))%len(nodes), maxStandbyRank)
	}
	return t
}

// rankFor returns how many standbyDelay periods this instance waits before handling the request with the given reply
// subject.
func (o standbyOrder) rankFor(reply string) int {
	if turn, ok := o.byServer[serverIDFromReply(reply)]; ok {
		return turn
	}
	return o.defaultRank
}

// serverIDFromReply returns the sys.PeerID of the server that waits on a reply subject.
func serverIDFromReply(reply string) string {
	server, _, _ := strings.Cut(strings.TrimPrefix(reply, replyPrefix), ".")
	return server
}

// dispatcher tracks which instance handles which request.
type dispatcher struct {
	holders        func() []lease.Holder
	publish        func(subject string, data []byte) error // publishes in account CTRL
	afterFunc      func(time.Duration, func())
	claimed        recentSet[string]      // reply subjects of requests that others have claimed
	claimedByOwner recentSet[string]      // the subset claimed by the instance on the server's own node
	withdrawn      recentSet[string]      // the claimed requests whose claim was withdrawn, counted once for each withdrawal
	admittedConns  recentSet[responseKey] // connections that a server has admitted
	lastOwnerClaim sync.Map               // by sys.PeerID: when the instance on that server's node last claimed one of its requests

	mu             sync.Mutex
	order          standbyOrder
	orderUpdatedAt time.Time // when order was computed
	lastProgress   time.Time // when the queue was last empty, or a worker last took a request from it
	lastClaim      time.Time // when another instance last claimed a request
}

// UseControl gives the Service a connection to account CTRL. On it the instances exchange claims, the messages with which they
// announce the requests they are handling. The Service also closes logins through it, and learns of restores. Call UseControl
// before Listen.
func (s *Service) UseControl(control *nats.Conn) error {
	s.dispatch.publish = control.Publish
	s.closer.servers = controlServers{control}
	if _, err := control.Subscribe(sys.RestoreNoticeSubject, s.handleRestoreNotice); err != nil {
		return bus.E(bus.Unavailable, "cannot subscribe to the notices of restores: %w", err)
	}
	for prefix, handle := range map[string]nats.MsgHandler{claimPrefix: s.handleClaim, withdrawalPrefix: s.handleWithdrawal} {
		if _, err := control.Subscribe(prefix+"*", handle); err != nil {
			return bus.E(bus.Unavailable, "cannot subscribe to the claims of other auth services: %w", err)
		}
	}
	return nil
}

func (s *Service) handleClaim(m *nats.Msg) {
	node := strings.TrimPrefix(m.Subject, claimPrefix)
	if node == s.cfg.Node || len(m.Data) > maxReplySubjectLen {
		return
	}
	reply := string(m.Data)
	now := s.cfg.Now()
	s.dispatch.claimed.add(reply, now)
	s.dispatch.markClaim(now)
	if serverIDFromReply(reply) == sys.PeerID(node) {
		s.dispatch.claimedByOwner.add(reply, now)
		s.dispatch.lastOwnerClaim.Store(serverIDFromReply(reply), now)
	}
}

func (s *Service) handleWithdrawal(m *nats.Msg) {
	if m.Subject != withdrawalPrefix+s.cfg.Node && len(m.Data) <= maxReplySubjectLen {
		s.dispatch.withdrawn.add(string(m.Data), s.cfg.Now())
	}
}

// withdrawClaim tells the other instances that this one will not answer a request. They may then close its login, but do not take
// the request over. Each instance has its own rate limit, so they would otherwise admit a user whom this instance has just limited.
func (s *Service) withdrawClaim(j authJob) {
	if j.isClaimed {
		_ = s.dispatch.publish(withdrawalPrefix+s.cfg.Node, []byte(j.msg.Reply)) // without it the login may stay open
	}
}

// hasOpenClaim reports whether another instance has claimed the request with this reply subject, and may still answer it.
func (d *dispatcher) hasOpenClaim(reply string) bool {
	return d.claimed.count(reply) > d.withdrawn.count(reply)
}

// handleRequest queues a request immediately, or after the standby delay if another instance has priority.
func (s *Service) handleRequest(m *nats.Msg) {
	j := authJob{msg: m, respond: m.Respond, received: s.cfg.Now()}
	turn := s.standbyRank(m.Reply, j.received)
	if turn == 0 || !s.mayDecide() {
		s.claimRequest(j)
		return
	}
	j.isStandby = true
	s.dispatch.afterFunc(time.Duration(turn)*standbyDelay, func() { s.takeOver(j, j.received) })
}

// takeOver claims a request for which another instance has priority. If the instance on the server's node has claimed others since
// the given time, it is alive and only behind, and a second answer would add to its server's load. So it gets another turn.
func (s *Service) takeOver(j authJob, since time.Time) {
	now := s.cfg.Now()
	switch {
	case s.dispatch.claimed.has(j.msg.Reply):
	case !s.dispatch.hasOwnerClaimedSince(serverIDFromReply(j.msg.Reply), since):
		s.claimRequest(j)
	case now.Sub(j.received)+standbyDelay < Deadline:
		s.dispatch.afterFunc(standbyDelay, func() { s.takeOver(j, now) })
	}
}

func (d *dispatcher) hasOwnerClaimedSince(server string, t time.Time) bool {
	at, ok := d.lastOwnerClaim.Load(server)
	return ok && at.(time.Time).After(t)
}

// mayDecide reports whether this instance may claim requests. It checks the lease too, because Leave is called only a moment after
// the lease has ended.
func (s *Service) mayDecide() bool {
	_, held := s.view.Lease()
	return held && s.Joined()
}

func (s *Service) standbyRank(reply string, now time.Time) int {
	d := &s.dispatch
	d.mu.Lock()
	defer d.mu.Unlock()
	if now.Sub(d.orderUpdatedAt).Abs() >= standbyOrderTTL {
		d.order = newStandbyOrder(s.cfg.Node, d.holders())
		d.orderUpdatedAt = now
	}
	return d.order.rankFor(reply)
}

// claimRequest queues a request and announces to the other instances that this one is handling it. It does nothing if
// another instance has already announced that. It skips the announcement if the request might not be handled here:
// the workers are blocked, for example on a full log pipe. An instance that may not decide only observes the
// request.
func (s *Service) claimRequest(j authJob) {
	d := &s.dispatch
	if d.claimed.has(j.msg.Reply) {
		return
	}
	now := s.cfg.Now()
	if s.jobs.depth() == 0 {
		d.markProgress(now)
	}
	j.observeOnly = !s.mayDecide()
	j.isClaimed = !j.observeOnly && !d.isStalled(now)
	s.enqueue(j)
	if j.isClaimed {
		_ = d.publish(claimPrefix+s.cfg.Node, []byte(j.msg.Reply)) // without it the request is answered twice
	}
}

func (d *dispatcher) markProgress(now time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.lastProgress = now
}

func (d *dispatcher) markClaim(now time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.lastClaim = now
}

func (d *dispatcher) hasClaimSince(t time.Time) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.lastClaim.After(t)
}

func (d *dispatcher) isStalled(now time.Time) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return now.Sub(d.lastProgress) > 2*standbyDelay
}

// recentSet remembers each key for at least its ttl, unless there are very many. It needs no
// timer, so it costs nothing while nobody logs in. It is safe for concurrent use.
type recentSet[K comparable] struct {
	ttl time.Duration // 0: maxRequestAge

	mu                sync.Mutex
	current, previous map[K]int // how often a key was added
	rotatedAt         time.Time // when current was started
}

func (r *recentSet[K]) add(k K, now time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.current == nil || now.Sub(r.rotatedAt) > cmp.Or(r.ttl, maxRequestAge) || len(r.current) >= maxRecentKeys {
		r.previous = r.current
		r.current = map[K]int{}
		r.rotatedAt = now
	}
	r.current[k]++
}

func (r *recentSet[K]) has(k K) bool { return r.count(k) > 0 }

func (r *recentSet[K]) count(k K) int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.current[k] + r.previous[k]
}
