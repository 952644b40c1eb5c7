package callout

import (
	"cmp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/natsd/sys"
)

// This file decides which auth service instance handles a request.
//
// In one shared queue group a server would keep sending requests to a frozen instance until its pings time out. So each
// instance has its own group and receives every request. The primary, the instance on the server's node, claims the
// request immediately. The others stand by, and take over one after another if nobody has claimed it.
//
// Claims avoid duplicate work, and keep the other instances from closing the login (undecided.go). No admission depends
// on them: a server uses the first response and ignores later ones, and every response has its own lease and hold.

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

// newStandbyOrder computes how many other auth service instances get a turn at a server's login requests before the one
// on node self. That number is its rank. The instance on the server's own node goes first, and the others follow by
// name, wrapping around. Other instances count only if they hold a lease.
//
// For example, with nodes n1 to n3, n2 has rank 0 for the server on n2, 1 for that on n1, and 2 for that on n3.
func newStandbyOrder(self string, leaseHolders []lease.Holder) standbyOrder {
	nodes := []string{self}
	for _, holder := range leaseHolders {
		if holder.Service == "authcallout" && !slices.Contains(nodes, holder.Node) {
			nodes = append(nodes, holder.Node)
		}
	}

	slices.Sort(nodes)
	selfIndex := slices.Index(nodes, self)
	// The default applies to a server whose node has no instance. The turns then go by name alone.
	order := standbyOrder{byServer: map[string]int{}, defaultRank: min(selfIndex, maxStandbyRank)}

	// The key is the server's PeerID, because that is how a request's reply subject identifies its server.
	for i, node := range nodes {
		stepsToSelf := (selfIndex - i + len(nodes)) % len(nodes) // going forward from node, and wrapping around
		order.byServer[sys.PeerID(node)] = min(stepsToSelf, maxStandbyRank)
	}
	return order
}

// rankFor returns how many standbyDelay periods this instance waits before handling the request with the given reply
// subject.
func (o standbyOrder) rankFor(reply string) int {
	if rank, ok := o.byServer[serverIDFromReply(reply)]; ok {
		return rank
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
	leaseHolders     func() []lease.Holder
	publish          func(subject string, data []byte) error // publishes in account CTRL
	afterFunc        func(time.Duration, func())
	claimed          recentSet[string]      // reply subjects of requests that others have claimed
	claimedByPrimary recentSet[string]      // the subset claimed by the instance on the server's own node
	withdrawn        recentSet[string]      // the claimed requests whose claim was withdrawn, counted once for each withdrawal
	admittedConns    recentSet[responseKey] // connections that a server has admitted
	lastPrimaryClaim sync.Map               // by sys.PeerID: when the instance on that server's node last claimed one of its requests

	mu             sync.Mutex
	order          standbyOrder
	orderUpdatedAt time.Time // when order was computed
	lastProgress   time.Time // when the queue was last empty, or a worker last took a request from it
	lastClaim      time.Time // when another instance last claimed a request
}

// UseControl gives the Service a connection to the control account, CTRL. Over it, the auth service instances exchange
// claims, which announce the requests that each is handling, and withdrawals of those claims. The Service also uses it
// to close the connections of logins that nobody answered, and to learn that a backup is being restored. Call
// UseControl before Listen.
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

// handleClaim records another instance's claim: its announcement that it is handling an authorization request. The
// message's subject ends in that instance's node, and its payload is the request's reply subject.
func (s *Service) handleClaim(msg *nats.Msg) {
	node := strings.TrimPrefix(msg.Subject, claimPrefix)
	if node == s.cfg.Node || len(msg.Data) > maxReplySubjectLen {
		return
	}

	reply := string(msg.Data)
	now := s.cfg.Now()
	s.dispatch.claimed.add(reply, now)
	s.dispatch.markClaim(now)

	// Also note whether the claim is from the primary, the instance on the requesting server's own node.
	if serverIDFromReply(reply) == sys.PeerID(node) {
		s.dispatch.claimedByPrimary.add(reply, now)
		s.dispatch.lastPrimaryClaim.Store(serverIDFromReply(reply), now)
	}
}

// handleWithdrawal records that another instance will not answer a request that it had claimed.
func (s *Service) handleWithdrawal(m *nats.Msg) {
	if m.Subject != withdrawalPrefix+s.cfg.Node && len(m.Data) <= maxReplySubjectLen {
		s.dispatch.withdrawn.add(string(m.Data), s.cfg.Now())
	}
}

// withdrawClaim tells the other instances that this one will not answer a request. They may then close its login, but
// do not take the request over. Each instance has its own rate limit, so they would otherwise admit a user whom this
// instance has just limited.
func (s *Service) withdrawClaim(job authJob) {
	if job.isClaimed {
		_ = s.dispatch.publish(withdrawalPrefix+s.cfg.Node, []byte(job.msg.Reply)) // without it the login may stay open
	}
}

// hasOpenClaim reports whether another instance has claimed the request with this reply subject, and may still answer it.
func (d *dispatcher) hasOpenClaim(reply string) bool {
	return d.claimed.count(reply) > d.withdrawn.count(reply)
}

// handleRequest receives an authorization request from a server. It queues the request immediately, or after a delay if
// another auth service instance has priority for it.
func (s *Service) handleRequest(msg *nats.Msg) {
	job := authJob{msg: msg, respond: msg.Respond, received: s.cfg.Now()}

	// Rank 0 means that this instance has priority. An instance that can't decide logins at the moment doesn't wait
	// either, because it only observes the request.
	rank := s.standbyRank(msg.Reply, job.received)
	if rank == 0 || !s.mayDecide() {
		s.claimRequest(job)
		return
	}

	job.isStandby = true
	s.dispatch.afterFunc(time.Duration(rank)*standbyDelay, func() { s.takeOver(job, job.received) })
}

// takeOver runs when this instance's turn comes for a request for which another instance had priority. It claims the
// request unless another instance has done so. If the primary (the instance on the requesting server's node) has
// claimed any other request after waitingSince, the primary is alive. takeOver then waits another turn, or drops the
// request if no time is left.
func (s *Service) takeOver(job authJob, waitingSince time.Time) {
	now := s.cfg.Now()
	switch {
	case s.dispatch.claimed.has(job.msg.Reply): // another instance is handling it
	case !s.dispatch.hasPrimaryClaimedSince(serverIDFromReply(job.msg.Reply), waitingSince):
		s.claimRequest(job)
	case now.Sub(job.received)+standbyDelay < Deadline:
		// The primary is alive and only behind, and a second answer would add to its server's load. Give it another
		// turn.
		s.dispatch.afterFunc(standbyDelay, func() { s.takeOver(job, now) })
	}
}

// hasPrimaryClaimedSince reports whether the instance on a server's own node has claimed any of that server's requests
// after t.
func (d *dispatcher) hasPrimaryClaimedSince(server string, t time.Time) bool {
	at, ok := d.lastPrimaryClaim.Load(server)
	return ok && at.(time.Time).After(t)
}

// mayDecide reports whether this instance may claim requests. It checks the lease too, because Leave is called only a moment after
// the lease has ended.
func (s *Service) mayDecide() bool {
	_, held := s.view.Lease()
	return held && s.Joined()
}

// standbyRank returns how many standbyDelay periods this instance waits before handling the request with this reply
// subject. Rank 0 means that it has priority.
func (s *Service) standbyRank(reply string, now time.Time) int {
	d := &s.dispatch
	d.mu.Lock()
	defer d.mu.Unlock()

	// The order depends on which instances hold a lease, so recompute it from time to time.
	if now.Sub(d.orderUpdatedAt).Abs() >= standbyOrderTTL {
		d.order = newStandbyOrder(s.cfg.Node, d.leaseHolders())
		d.orderUpdatedAt = now
	}
	return d.order.rankFor(reply)
}

// claimRequest queues an authorization request, and normally publishes a claim, which tells the other auth service
// instances that this one is handling it. It does nothing if another instance has already claimed the request.
func (s *Service) claimRequest(job authJob) {
	d := &s.dispatch
	if d.claimed.has(job.msg.Reply) { // by another instance
		return
	}

	now := s.cfg.Now()
	if s.jobs.depth() == 0 { // an idle instance must not look stalled
		d.markProgress(now)
	}

	// Claim the request only if this instance is likely to answer it. It isn't if it may not decide logins at the
	// moment (for example without a lease), or if its workers are blocked (for example on a full log pipe).
	job.observeOnly = !s.mayDecide()
	job.isClaimed = !job.observeOnly && !d.isStalled(now)
	s.enqueue(job)
	if job.isClaimed {
		// Ignore errors: if the claim is lost, another instance answers too, and the server uses the first answer.
		_ = d.publish(claimPrefix+s.cfg.Node, []byte(job.msg.Reply))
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

// isStalled reports whether requests are waiting in the queue, and no worker has taken one for a while.
func (d *dispatcher) isStalled(now time.Time) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return now.Sub(d.lastProgress) > 2*standbyDelay
}

// recentSet remembers each key for at least its ttl, unless there are very many. It needs no timer, so it costs nothing
// while nobody logs in. It is safe for concurrent use.
type recentSet[K comparable] struct {
	ttl time.Duration // 0: maxRequestAge

	mu                sync.Mutex
	current, previous map[K]int // how often a key was added
	rotatedAt         time.Time // when current was started
}

// add counts one occurrence of k. The set keeps two maps, current and previous, so that old keys are forgotten in bulk.
// If the current map is too old or too large, add first makes it the previous one and starts a new map.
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
