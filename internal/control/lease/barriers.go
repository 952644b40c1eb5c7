package lease

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/tick"
)

// This file decides when which service writes a barrier. It makes no requests.
// docs/design/leases.md explains why services share one barrier record.
//
// To renew its lease, each service publishes a random token, and one service writes all the tokens in one record. The
// writer is chosen by a fixed order, because an elected writer would itself need a lease. It doesn't poll for the tokens,
// because that would wake every process. Each service reads the record from the stream itself: a republished record
// could be forged, and would hide that the stream had been recreated.

const (
	// renewInterval is the interval at which a service requests a lease renewal. tick.UntilNextTick aligns the requests.
	renewInterval = time.Second
	// renewRetryInterval is the time after which an unanswered request for a lease renewal is repeated.
	renewRetryInterval = 500 * time.Millisecond
	// firstWriterDelay is how long a service collects renewal requests before it writes one barrier record for all of them. It
	// applies to the service that is first in line to write.
	firstWriterDelay = 15 * time.Millisecond
	// nextWriterDelay is the additional delay for each later service in the line of barrier writers. A later service writes
	// only if no barrier has renewed its lease by then.
	nextWriterDelay = 300 * time.Millisecond
	// renewRequestTTL is how long another service's renewal request stays valid.
	renewRequestTTL = 2 * renewInterval

	// unansweredBackoff is the pause between barriers while the stream does not respond. A leader without a quorum stores them
	// all and commits none, and its server must discard them one by one when it rejoins.
	unansweredBackoff = time.Second
	// partitionedBackoff replaces unansweredBackoff for a service that receives nothing from other nodes.
	partitionedBackoff = 4 * time.Second

	// minBarrierInterval is the minimum time between on-demand barrier writes, which all callers share. It limits the load
	// that many unknown clients can cause to 100 writes a second.
	minBarrierInterval = 10 * time.Millisecond
	// barrierTimeout is how long to wait for an on-demand barrier write to be read back before starting another one.
	barrierTimeout = 250 * time.Millisecond
)

// leaseClaim states that a boot (one run of a service process) may decide from its View for the length of its lease. A boot
// also publishes its claim to request a barrier.
type leaseClaim struct {
	Instance string
	Boot     string
	Lease    time.Duration
	Token    string        // "": copied from the previous record under this key
	Age      time.Duration // of a copied claim: time since its last token was written
}

// MarshalText encodes the claim as one line: instance, boot ID, lease duration, and then either the token or "+" and
// the age. The format is compact because every second, each server syncs a record with the claims of all services to
// disk. An idle cluster writes hardly anything else.
func (c leaseClaim) MarshalText() ([]byte, error) {
	line := c.Instance + " " + c.Boot + " " + c.Lease.String()
	switch {
	case c.Token != "":
		line += " " + c.Token
	case c.Age != 0:
		line += " +" + c.Age.Round(time.Millisecond).String()
	}
	return []byte(line), nil
}

// UnmarshalText parses the output of MarshalText: "<instance> <boot> <lease>", optionally followed by a token or
// "+<age>".
func (c *leaseClaim) UnmarshalText(line []byte) (err error) {
	fields := strings.Fields(string(line))
	if len(fields) < 3 || len(fields) > 4 {
		return fmt.Errorf("invalid lease claim %.100q: want 3 or 4 fields", line)
	}

	*c = leaseClaim{Instance: fields[0], Boot: fields[1]}
	c.Lease, err = time.ParseDuration(fields[2])
	if err != nil || len(fields) == 3 {
		return err
	}

	age, isAge := strings.CutPrefix(fields[3], "+")
	if !isAge {
		c.Token = fields[3]
		return nil
	}
	c.Age, err = time.ParseDuration(age)
	return err
}

// nodeName returns the node part of the claim's instance name, <service>-<node>.
func (c leaseClaim) nodeName() string {
	_, node, _ := strings.Cut(c.Instance, "-")
	return node
}

// barrierTracker tracks this process's barriers (writes that it waits to read back, to confirm that its View is current) and
// the lease renewal requests of other services. View.mu guards it.
type barrierTracker struct {
	self        leaseClaim              // this boot and its current lease length; 0: it may not hold a lease
	isService   bool                    // true for a service, false for a CLI command
	inflight    map[string]barrierStart // by token: barriers that the feed has not delivered yet
	minSeq      uint64                  // the next barrier must get a higher sequence number than this: see rollback.go
	confirmedAt time.Time               // start time of this process's newest barrier that the feed has delivered

	demandPending   bool          // a caller waits for an on-demand barrier that has not started
	demandToken     string        // token of the last on-demand barrier
	demandStartedAt time.Time     // start time of the last on-demand barrier
	wakeCh          chan struct{} // wakes keepLease
	inbox           string        // acknowledgements arrive at <inbox>.<token>

	renewToken          string                // token of the last request for a renewal
	renewRequestedAt    time.Time             // time of the last renewal request
	waitingToWriteSince time.Time             // time of the first pending request that this boot may serve itself; write delays count from it
	lastWriter          string                // instance that wrote the newest shared record; "": unknown
	servedRenewToken    string                // token of the last request for which this boot has written a record
	requests            map[string]timedClaim // pending renewal requests by boot, including ours, until the feed delivers the token
	writtenClaims       map[string]timedClaim // boot -> the last claim that this boot has written for it
	unreadBarriers      []storedBarrier       // acknowledged by JetStream, but not read back yet; oldest first
	unansweredSince     time.Time             // time of the last barrier that the stream has not answered yet
	lastPeerContact     time.Time             // time of the last message from a service of another node
}

// barrierStart records when a barrier started.
type barrierStart struct {
	at     time.Time
	minSeq uint64 // the stream had reached this sequence before
}

// timedClaim is a claim with the time at which it was received or written.
type timedClaim struct {
	leaseClaim
	at time.Time
}

// storedBarrier is a barrier write of this process that JetStream has acknowledged but the View has not yet read back.
type storedBarrier struct {
	start   time.Time // start time of the barrier
	ackedAt time.Time // time of the acknowledgement
}

func newBarrierTracker(self leaseClaim) barrierTracker {
	return barrierTracker{
		self: self, isService: self.Lease != 0, inflight: map[string]barrierStart{}, wakeCh: make(chan struct{}, 1),
		requests: map[string]timedClaim{}, writtenClaims: map[string]timedClaim{},
	}
}

// wakeLoop wakes the lease renewal loop, keepLease, without blocking.
func (b *barrierTracker) wakeLoop() {
	select {
	case b.wakeCh <- struct{}{}:
	default:
	}
}

// reset forgets all completed and in-flight barriers, so that none of them can grant a lease.
func (b *barrierTracker) reset() {
	b.confirmedAt = time.Time{}
	b.unreadBarriers = nil
	b.waitingToWriteSince = time.Time{}
	clear(b.inflight)
}

// switchBoot replaces the tracker's boot ID, which identifies one run of this process, and sets the lease duration. It
// discards the renewal state of the old ID.
func (b *barrierTracker) switchBoot(boot string, length time.Duration) {
	delete(b.requests, b.self.Boot)
	delete(b.writtenClaims, b.self.Boot)
	b.self.Boot = boot
	b.self.Lease = length
}

// renewStep is the next action of the lease renewal loop. Only one field is set.
type renewStep struct {
	startOnDemand  bool          // begin a barrier on demand
	requestRenewal bool          // request a renewal
	writeShared    bool          // write a shared record
	wait           time.Duration // do nothing, and check again after this time
}

// nextStep decides what the lease renewal loop does next, or how long it sleeps.
//
// A service may make access decisions only while it has a lease. It renews the lease with a barrier: a token that is
// written to the stream and read back, which shows that its View is current. There are three possible actions, in order
// of priority:
//   - Write an on-demand barrier, for a caller that needs a current View right now, as when an unknown client logs in.
//   - Request a regular renewal. The services share one barrier record for this. Each sends its token to the service
//     that wrote the last record, or to all services if that doesn't work.
//   - Write that shared record, if it is this service's turn.
func (b *barrierTracker) nextStep(now time.Time) renewStep {
	// Sleep until the earliest action that isn't due yet.
	sleep := renewInterval
	if b.demandPending {
		wait := b.untilOnDemandBarrier(now)
		if wait <= 0 {
			return renewStep{startOnDemand: true}
		}
		sleep = min(sleep, wait)
	}
	if b.self.Lease == 0 { // no lease to renew
		return renewStep{wait: max(sleep, time.Millisecond)}
	}

	renewEvery := min(renewInterval, b.self.Lease/4)
	wait := b.untilRenewalRequest(now, renewEvery)
	if wait <= 0 {
		return renewStep{requestRenewal: true}
	}
	sleep = min(sleep, wait)

	if b.isWaitingToWriteShared() {
		wait := max(b.writeTime(now, renewEvery).Sub(now), b.backoffLeft(now))
		if wait <= 0 {
			return renewStep{writeShared: true}
		}
		sleep = min(sleep, wait)
	}
	return renewStep{wait: max(sleep, time.Millisecond)}
}

// untilOnDemandBarrier returns how long the next on-demand barrier must wait. It is due if the result isn't positive.
//
// Only one is in flight at a time, or many unknown clients could queue up barriers and slow everyone down. A barrier
// confirms nothing for callers that arrive after it started, so those share the next one.
func (b *barrierTracker) untilOnDemandBarrier(now time.Time) time.Duration {
	sinceDemand := now.Sub(b.demandStartedAt)
	_, inFlight := b.inflight[b.demandToken]
	switch {
	case inFlight && sinceDemand < barrierTimeout: // wait for the previous barrier, until it counts as lost
		return barrierTimeout - sinceDemand
	case sinceDemand < minBarrierInterval:
		return minBarrierInterval - sinceDemand
	}
	return b.backoffLeft(now) // positive if the stream hasn't responded to the last write
}

// untilRenewalRequest returns how long to wait before asking for the next renewal of a lease that is renewed at
// intervals of renewEvery. The request is due if the result isn't positive.
func (b *barrierTracker) untilRenewalRequest(now time.Time, renewEvery time.Duration) time.Duration {
	// All services renew at the same wall-clock ticks, say at each full second. A renewal is due at the first tick that
	// is at least a quarter of an interval after the last renewal. So a renewal at 11.9 s, by a slow clock, is followed
	// by one at 13 s and not at 12 s. renewAfter is the lease's age at that tick.
	renewAfter := renewEvery/4 + tick.UntilNextTick(b.confirmedAt.Add(renewEvery/4), renewEvery)
	leaseAge := now.Sub(b.confirmedAt)
	wait := renewAfter - leaseAge

	// If peers are waiting, join them early, but no sooner than half an interval after this service's last request.
	sinceRequest := now.Sub(b.renewRequestedAt)
	if b.countRequestsBefore(now, "" /* from all other services */) > 0 {
		wait = min(wait, renewEvery/2-sinceRequest)
	}
	if wait > 0 {
		return wait
	}
	return min(renewRetryInterval, renewEvery) - sinceRequest // positive if a request was sent a moment ago
}

// isWaitingToWriteShared reports whether this service must write the shared barrier when its turn comes.
func (b *barrierTracker) isWaitingToWriteShared() bool {
	_, isUnanswered := b.inflight[b.renewToken]
	isPossibleWriter := !b.waitingToWriteSince.IsZero() // it sent its request to itself or to all
	hasWritten := b.servedRenewToken == b.renewToken
	return isUnanswered && isPossibleWriter && !hasWritten
}

// writeTime returns when this service should write the shared record that renews all services' leases. Several services
// may be ready to write it, so they take turns, and normally only the first has to. The service that wrote the last
// record goes first, and the others follow in name order, nextWriterDelay apart. interval is the time between renewals.
func (b *barrierTracker) writeTime(now time.Time, interval time.Duration) time.Time {
	// The first in line waits only briefly, to collect the others' requests. This is the result if no case below
	// applies: this service wrote the last record, and expects no more requests.
	turn := b.waitingToWriteSince.Add(firstWriterDelay)
	switch {
	// The last writer is unknown, so wait one turn for each requesting service whose name sorts before this one's.
	case b.lastWriter == "":
		turn = turn.Add(time.Duration(b.countRequestsBefore(now, b.self.Instance)) * nextWriterDelay)
	// Another service wrote the last record. Wait in the same way, but also leave it time to go first.
	case b.lastWriter != b.self.Instance:
		turn = turn.Add(firstWriterDelay + time.Duration(b.countRequestsBefore(now, b.self.Instance))*nextWriterDelay)
	// This service goes first, but a peer that it renewed recently hasn't asked yet. Give that request time to arrive.
	case b.expectsRequest(now, 2*interval):
		turn = b.waitingToWriteSince.Add(interval / 4)
	}

	// In any case, collect requests for a moment after this service's own latest request.
	if earliest := b.renewRequestedAt.Add(firstWriterDelay); turn.Before(earliest) {
		turn = earliest
	}
	return turn
}

// backoffLeft returns how much longer to wait before writing the next barrier, the record that renews a lease. There is
// a wait only while the stream hasn't responded to the previous write. Zero or less means write now.
func (b *barrierTracker) backoffLeft(now time.Time) time.Duration {
	if b.unansweredSince.IsZero() {
		return 0
	}

	backoff := unansweredBackoff
	if b.isService && now.Sub(b.lastPeerContact) > renewRequestTTL { // no word from other nodes, so this one is probably cut off
		backoff = partitionedBackoff
	}
	return backoff - now.Sub(b.unansweredSince)
}

// countRequestsBefore returns the number of other service processes that have an unexpired request to renew their
// lease, and whose instance name sorts before instance. If instance is empty, it counts them all.
func (b *barrierTracker) countRequestsBefore(now time.Time, instance string) (n int) {
	for boot, claim := range b.requests { // boot identifies one run of a process
		if boot != b.self.Boot && now.Sub(claim.at) < renewRequestTTL && (instance == "" || claim.Instance < instance) {
			n++
		}
	}
	return n
}

// expectsRequest reports whether another service process is expected to ask for a lease renewal at any moment. That is
// the case if this service renewed that process's lease within window, and the process has no pending request. The maps
// are keyed by boot, which identifies one run of a process.
func (b *barrierTracker) expectsRequest(now time.Time, window time.Duration) bool {
	for boot, claim := range b.writtenClaims {
		if _, hasRequested := b.requests[boot]; !hasRequested && boot != b.self.Boot && now.Sub(claim.at) < window {
			return true
		}
	}
	return false
}

// startOnDemand starts a barrier for all callers that are waiting in View.Barrier. It returns the claim to write.
func (b *barrierTracker) startOnDemand(token string, now time.Time) leaseClaim {
	b.demandPending = false
	b.demandToken = token
	b.demandStartedAt = now
	return b.trackToken(token, now)
}

// startRenewal starts a lease renewal with a new token. One service renews the leases of all by writing a shared
// record, so it returns the claim to send as a request, and the service to send it to.
func (b *barrierTracker) startRenewal(token string, now time.Time) (claim leaseClaim, recipient string) {
	// Normally, ask the service that wrote the last shared record. Ask all services if that one is unknown, or if
	// renewals aren't getting through.
	_, unanswered := b.inflight[b.renewToken]
	recipient = b.lastWriter
	if recipient == "" || unanswered || now.Sub(b.confirmedAt) > renewRequestTTL {
		recipient = allInstances
	}

	// If this service may have to write the record itself, start the clock for its turn.
	b.renewToken = token
	b.renewRequestedAt = now
	if b.waitingToWriteSince.IsZero() && (recipient == allInstances || recipient == b.self.Instance) {
		b.waitingToWriteSince = now
	}

	claim = b.trackToken(token, now)
	b.requests[claim.Boot] = timedClaim{claim, now}
	return claim, recipient
}

// trackToken records the start of a barrier: a token that is written to the stream and read back, to confirm that this
// process is up to date. It returns this process's lease claim with that token. The resulting lease is measured from
// now.
func (b *barrierTracker) trackToken(token string, now time.Time) leaseClaim {
	// Forget barriers that were lost long ago.
	maps.DeleteFunc(b.inflight, func(_ string, s barrierStart) bool { return now.Sub(s.at) > 3*MaxLease })
	b.inflight[token] = barrierStart{now, b.minSeq} // minSeq is the sequence that the stream has already reached
	c := b.self
	c.Token = token
	return c
}

// sharedClaims returns the lease claims to write into the next shared barrier record, with which one service renews the
// leases of all. It remembers the claims as written. There is one for each unexpired renewal request, by boot (one run
// of a service process).
func (b *barrierTracker) sharedClaims(now time.Time) (claims []leaseClaim) {
	b.servedRenewToken = b.renewToken // this service's own request is served by this record
	for boot, claim := range b.requests {
		if now.Sub(claim.at) > renewRequestTTL {
			continue
		}
		claims = append(claims, claim.leaseClaim)
		b.writtenClaims[boot] = timedClaim{claim.leaseClaim, now}
	}

	// Also repeat the claims of the previous record whose leases may still be valid. The new record overwrites that
	// one, so a View that loads later would otherwise not know to wait for those leases.
	for boot, claim := range b.writtenClaims {
		age := now.Sub(claim.at)
		switch {
		case age == 0: // added above
		case age > claim.Lease+2*stream.ClockTolerance:
			delete(b.writtenClaims, boot)
		default:
			claim.Token = "" // a repeated claim doesn't renew the lease
			claim.Age = age
			claims = append(claims, claim.leaseClaim)
		}
	}
	return claims
}

// addRequest records a lease renewal request from another process and wakes the renewal loop.
func (b *barrierTracker) addRequest(c leaseClaim, now time.Time) {
	maps.DeleteFunc(b.requests, func(_ string, claim timedClaim) bool { return now.Sub(claim.at) > renewRequestTTL })
	b.requests[c.Boot] = timedClaim{c, now}
	b.markPeerContact(c, now)
	b.wakeLoop()
}

// markPeerContact records when a message from another node was last received.
func (b *barrierTracker) markPeerContact(c leaseClaim, now time.Time) {
	if c.nodeName() != b.self.nodeName() {
		b.lastPeerContact = now
	}
}

// removeBoot forgets the process run that c identifies, after it has released its lease.
func (b *barrierTracker) removeBoot(c leaseClaim) {
	delete(b.requests, c.Boot)
	delete(b.writtenClaims, c.Boot)
	if c.Instance == b.lastWriter {
		b.lastWriter = ""
	}
}

// markStored records JetStream's publish acknowledgement of a barrier.
func (b *barrierTracker) markStored(token string, now time.Time) {
	if start, ok := b.inflight[token]; ok && b.confirmedAt.Before(start.at) {
		b.unreadBarriers = append(b.unreadBarriers, storedBarrier{start.at, now})
	}
}

// isSeqReused reports whether a barrier was stored at a sequence number that the stream had already reached when the barrier
// started. That means the servers have lost records.
func (b *barrierTracker) isSeqReused(token string, seq uint64) bool {
	s, ok := b.inflight[token]
	return ok && seq <= s.minSeq
}

// markDelivered is called when this process reads back one of its barriers: a token that it wrote to the stream. That
// confirms that its View is current as of the barrier's start, and renews its lease. storedAt is the barrier's
// timestamp in the stream.
//
// isConfirmed is false if this process isn't waiting for token. markDelivered returns an error if the stream's clock
// and the local clock differ too much.
func (b *barrierTracker) markDelivered(token string, storedAt, now time.Time) (isConfirmed bool, err error) {
	barrier, ok := b.inflight[token]
	if !ok {
		return false, nil
	}

	// If the clocks agree, the barrier was stored between its start and now.
	start := barrier.at
	if storedAt.Before(start.Add(-stream.ClockTolerance)) || storedAt.After(now.Add(stream.ClockTolerance)) {
		return false, fmt.Errorf("%w: clock: stream %s says %s, this machine %s", errUntrusted,
			usersStream, storedAt.Format(time.RFC3339Nano), now.UTC().Format(time.RFC3339Nano))
	}

	// The lease runs from confirmedAt, so this renews it.
	if b.confirmedAt.Before(start) {
		b.confirmedAt = start
	}

	// Stop waiting for this barrier. Of those that are stored but not read back yet, keep only the ones that started
	// after confirmedAt.
	b.unreadBarriers = slices.DeleteFunc(b.unreadBarriers, func(s storedBarrier) bool { return !b.confirmedAt.Before(s.start) })
	delete(b.inflight, token)

	// This service may be waiting for its turn to write the shared record that renews all services' leases. That write
	// is no longer needed if the barrier meets both conditions below.
	if !start.Before(b.waitingToWriteSince) && // it started during the wait
		token != b.demandToken { // it is a shared record; an on-demand barrier renews only this service
		b.waitingToWriteSince = time.Time{}
	}
	b.wakeLoop()
	return true, nil
}
