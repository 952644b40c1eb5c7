package lease

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/stream"
)

// ProofMargin is the extra time that a writer waits after the lease of an unresponsive service has expired. Credential
// expiries are whole seconds, so a server may accept that service's last response for up to one second longer.
const ProofMargin = time.Second

// Proofs collects the acknowledgements that services send when they have applied a change written by this process.
type Proofs struct {
	view    *View
	mu      sync.Mutex
	pending map[*changeProof]struct{}
}

// Proof tracks the confirmation of one change. A change is confirmed when no service uses the previous state any more.
type Proof interface {
	// Wait blocks until every lease holder has acknowledged the change at revision rev, or its lease has expired. Leases are
	// measured from committed at the latest. Wait calls onWait once for each holder that is slow to respond. If ctx is done
	// first, it returns an *Unproven error.
	Wait(ctx context.Context, rev uint64, committed time.Time, onWait func(Holder, time.Duration)) (Proven, error)
	// End stops collecting acknowledgements.
	End()
}

// changeProof implements Proof for a change to one key.
type changeProof struct {
	owner   *Proofs
	key     string
	created time.Time            // creation time of the stream
	acks    map[string]holderAck // newest acknowledgement of each boot
	ackCh   chan struct{}
}

type holderAck struct {
	revision uint64
	EnforcementResult
}

// Proven summarizes how the services with a lease responded to a change.
type Proven struct {
	Holders int      // number of lease holders at the time of the change
	Acked   []Holder // those that acknowledged the change or released their lease
	Expired []Holder // those that did neither, until their lease was over
	Closed  int      // number of connections that were closed for the change

	// Failed lists the holders in Acked that could not enforce the change. Released lists those that released their lease
	// instead of acknowledging the change.
	Failed, Released []Holder
}

// Unproven is the error of a change that is committed but not confirmed, because the caller stopped
// waiting before every lease had expired.
type Unproven struct{ Waiting []Holder }

func (u *Unproven) Error() string {
	return fmt.Sprintf("not confirmed: still waiting for %s", u.Waiting[0].Instance)
}

// Proofs subscribes to the acknowledgements of changes that this process writes, and returns their collector.
func (v *View) Proofs() (*Proofs, error) {
	p := &Proofs{view: v, pending: map[*changeProof]struct{}{}}

	// An acknowledgement is addressed to the writing process, or to all. Its subject ends with the sender's boot ID.
	for _, recipient := range []string{v.Instance(), allInstances} {
		if _, err := v.cfg.Conn.Subscribe(ackPrefix+recipient+".*", p.handleAck); err != nil {
			return nil, bus.E(bus.Unavailable, "cannot subscribe to acknowledgements: %w", err)
		}
	}
	return p, nil
}

// handleAck records a service's acknowledgement in every pending Proof (a change that awaits confirmation) for the same
// key and stream, and wakes their waiters.
func (p *Proofs) handleAck(m *nats.Msg) {
	var ack ackMessage
	if json.Unmarshal(m.Data, &ack) != nil || !strings.HasSuffix(m.Subject, "."+ack.Boot) {
		return // malformed, or the subject doesn't match the sender's boot ID
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	for pending := range p.pending {
		// The creation time identifies the stream. Keep only the newest revision that each service has acknowledged.
		if pending.key == ack.Key && pending.created.Equal(ack.Created) && ack.Revision > pending.acks[ack.Boot].revision {
			pending.acks[ack.Boot] = holderAck{ack.Revision, ack.EnforcementResult}
			select {
			case pending.ackCh <- struct{}{}:
			default:
			}
		}
	}
}

// Of returns a Proof that collects the acknowledgements of a change to key. Call Of before the write, and Proof.End when the
// result is known.
func (p *Proofs) Of(key string) Proof {
	p.view.mu.RLock()
	created := p.view.data.created // the stream's creation time, which identifies it
	p.view.mu.RUnlock()

	pending := &changeProof{owner: p, key: key, created: created, acks: map[string]holderAck{}, ackCh: make(chan struct{}, 1)}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.pending[pending] = struct{}{}
	return pending
}

func (p *changeProof) End() {
	p.owner.mu.Lock()
	defer p.owner.mu.Unlock()
	delete(p.owner.pending, p)
}

func (p *changeProof) Wait(ctx context.Context, rev uint64, committed time.Time, onWait func(Holder, time.Duration)) (Proven, error) {
	res, err := p.wait(ctx, rev, committed, onWait)
	p.summarizeAcks(rev, &res)
	return res, err
}

// wait blocks until no service can still make access decisions from the state before a change. revision is the change's
// revision, and committedAt when it was written.
//
// A service may decide only while it holds a lease. So each lease holder must acknowledge the change, release its
// lease, or let the lease expire. The result lists the first two kinds as Acked, and the last as Expired.
//
// onWait is called once for each slow service, with the longest remaining wait. If ctx is canceled first, wait returns
// an *Unproven error.
func (p *changeProof) wait(ctx context.Context, revision uint64, committedAt time.Time, onWait func(Holder, time.Duration)) (Proven, error) {
	v := p.owner.view

	// Leases are recorded in the same stream as the change. So once the View has applied the change, it knows who held
	// one before.
	if err := v.WaitSeen(ctx, revision); err != nil {
		return Proven{}, &Unproven{Waiting: []Holder{{Instance: v.Instance()}}}
	}

	// If the stream was created only moments ago, services that it has never seen may still hold leases, until
	// unknownLeasesEnd. Normally that time is long past.
	holders, unknownLeasesEnd := v.holdersBefore(revision)
	setLeaseExpiries(holders, committedAt, v.cfg.Now())

	result := Proven{Holders: len(holders)}
	reported := map[string]bool{}
	for {
		// Finish if everyone has responded. deadline is when the last pending lease expires.
		pending, deadline := p.pendingHolders(revision, holders, committedAt)
		now := v.cfg.Now()
		if len(pending) == 0 && !now.Before(unknownLeasesEnd) {
			result.Acked = holders
			return result, nil
		}

		// Also finish if all outstanding leases, known or not, have expired.
		if unknownLeasesEnd.After(deadline) {
			deadline = unknownLeasesEnd
		}
		if !now.Before(deadline) {
			result.Expired = pending
			result.Acked = slices.DeleteFunc(holders, func(h Holder) bool { return slices.Contains(pending, h) })
			return result, nil
		}

		// Wait for an acknowledgement, or check again shortly.
		tick := time.After(min(deadline.Sub(now), 250*time.Millisecond))
		select {
		case <-ctx.Done():
			if len(pending) == 0 {
				pending = []Holder{unknownHolders} // a placeholder for the services never seen
			}
			return result, &Unproven{Waiting: pending}
		case <-p.ackCh:
			continue
		case <-tick:
		}

		// Time has passed without an acknowledgement, so report each slow holder, once. Boot identifies a holder's
		// process.
		pending, _ = p.pendingHolders(revision, holders, committedAt)
		left := unknownLeasesEnd.Sub(v.cfg.Now())
		waitsOnlyForUnknown := len(pending) == 0 && left > 0
		if waitsOnlyForUnknown && !reported[unknownHolders.Boot] {
			reported[unknownHolders.Boot] = true
			onWait(unknownHolders, left)
		}
		for _, h := range pending {
			if !reported[h.Boot] {
				reported[h.Boot] = true
				onWait(h, h.leaseExpiry.Add(ProofMargin).Sub(v.cfg.Now()))
			}
		}
	}
}

// setLeaseExpiries works out when the lease of each holder expires at the latest. There are two upper bounds, so it
// uses the earlier: a full lease after the change was committed, or the lease's remaining time counted from now.
func setLeaseExpiries(holders []Holder, committedAt, now time.Time) {
	for i := range holders {
		h := &holders[i]
		h.leaseExpiry = committedAt.Add(h.Lease)
		if expiry := now.Add(h.leaseLeft); expiry.Before(h.leaseExpiry) {
			h.leaseExpiry = expiry
		}
	}
}

// unknownHolders is a placeholder for lease holders that the stream has never seen. They may exist if the stream is younger
// than a lease.
var unknownHolders = Holder{Instance: "services that ran before the stream was created"}

// holdersBefore returns the lease holders that may still be using the state from before revision rev. If the stream is younger
// than the longest lease, there may also be holders that have never written to it. Their leases expire by unknownUntil.
func (v *View) holdersBefore(rev uint64) (holders []Holder, unknownUntil time.Time) {
	v.mu.RLock()
	defer v.mu.RUnlock()

	holders = v.holders.activeAt(rev, v.feed.lastRecordAt)
	if !v.firstStream.IsZero() && v.firstStream.Equal(v.data.created) {
		return holders, time.Time{}
	}
	return holders, v.data.created.Add(MaxLease + stream.ClockTolerance)
}

// SetFirstStream declares that the users' stream with this creation time existed before any service of the cluster had
// ever run. Changes to that stream then don't wait for leases from an earlier one. A recreated stream has another
// creation time, so changes to it still do. The zero time declares nothing.
//
// Only the command that generated the cluster's keys and then created the stream can know this.
func (v *View) SetFirstStream(created time.Time) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.firstStream = created
}

// releasedHolders returns the service processes that have released their lease.
func (v *View) releasedHolders() []Holder {
	v.mu.RLock()
	defer v.mu.RUnlock()
	return v.holders.filter(func(h *holderState) bool { return !h.releasedAt.IsZero() })
}

// pendingHolders returns the holders that have neither acknowledged the change at revision rev nor released their
// lease, and the time by which all their leases have safely expired. If there are none, deadline is committed.
func (p *changeProof) pendingHolders(rev uint64, holders []Holder, committed time.Time) (pending []Holder, deadline time.Time) {
	released := p.owner.view.releasedHolders()
	p.owner.mu.Lock()
	defer p.owner.mu.Unlock()

	deadline = committed
	for _, h := range holders {
		if p.acks[h.Boot].revision >= rev || slices.ContainsFunc(released, func(other Holder) bool { return other.Boot == h.Boot }) {
			continue
		}
		pending = append(pending, h)
		if expiry := h.leaseExpiry.Add(ProofMargin); expiry.After(deadline) {
			deadline = expiry
		}
	}
	return pending, deadline
}

// summarizeAcks summarizes the services' acknowledgements of the change at revision rev. It sets result.Closed to the
// number of connections that they closed, result.Failed to the services that couldn't enforce the change, and
// result.Released to those that gave up their lease instead.
func (p *changeProof) summarizeAcks(rev uint64, result *Proven) {
	p.owner.mu.Lock()
	defer p.owner.mu.Unlock()

	closedByNode := map[string]int{}
	for _, h := range result.Acked {
		ack := p.acks[h.Boot]   // Boot identifies one run of a service
		if ack.revision < rev { // the holder released its lease instead of acknowledging
			result.Released = append(result.Released, h)
			continue
		}
		if ack.Unproven {
			result.Failed = append(result.Failed, h)
		}

		// All services try to close the same connections, so take the largest count for each node.
		for node, n := range ack.Closed {
			closedByNode[node] = max(closedByNode[node], n)
		}
	}

	for _, n := range closedByNode {
		result.Closed += n
	}
}
