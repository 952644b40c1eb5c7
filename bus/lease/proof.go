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
	"unibus.internal/bus/stream"
)

// ProofMargin is the extra time that a writer waits after the lease of an unresponsive service has expired. Credential
// expiries are whole seconds, so a server may accept that service's last response for up to one second longer.
const ProofMargin = time.Second

// Proofs collects the acknowledgements that services send when they have applied a change written by this process.
type Proofs struct {
	view *View
	mu   sync.Mutex
	open map[*proof]struct{}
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

type proof struct {
	owner   *Proofs
	key     string
	created time.Time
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
	return fmt.Sprintf("not proven: still waiting for %s", u.Waiting[0].Instance)
}

// Proofs subscribes to the acknowledgements of changes that this process writes, and returns their collector.
func (v *View) Proofs() (*Proofs, error) {
	p := &Proofs{view: v, open: map[*proof]struct{}{}}
	for _, to := range []string{v.Instance(), allInstances} {
		if _, err := v.cfg.Conn.Subscribe(ackPrefix+to+".*", p.handleAck); err != nil {
			return nil, bus.E(bus.Unavailable, "cannot subscribe to acknowledgements: %w", err)
		}
	}
	return p, nil
}

func (p *Proofs) handleAck(m *nats.Msg) {
	var a ackMessage
	if json.Unmarshal(m.Data, &a) != nil || !strings.HasSuffix(m.Subject, "."+a.Boot) {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for pending := range p.open {
		if pending.key == a.Key && pending.created.Equal(a.Created) && a.Revision > pending.acks[a.Boot].revision {
			pending.acks[a.Boot] = holderAck{a.Revision, a.EnforcementResult}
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
	created := p.view.data.created
	p.view.mu.RUnlock()
	pending := &proof{owner: p, key: key, created: created, acks: map[string]holderAck{}, ackCh: make(chan struct{}, 1)}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.open[pending] = struct{}{}
	return pending
}

func (p *proof) End() {
	p.owner.mu.Lock()
	defer p.owner.mu.Unlock()
	delete(p.owner.open, p)
}

func (p *proof) Wait(ctx context.Context, rev uint64, committed time.Time, onWait func(Holder, time.Duration)) (Proven, error) {
	res, err := p.wait(ctx, rev, committed, onWait)
	p.countClosed(rev, &res)
	return res, err
}

func (p *proof) wait(ctx context.Context, rev uint64, committed time.Time, onWait func(Holder, time.Duration)) (Proven, error) {
	v := p.owner.view
	if err := v.WaitSeen(ctx, rev); err != nil {
		return Proven{}, &Unproven{Waiting: []Holder{{Instance: v.Instance()}}}
	}
	holders, unknownUntil := v.holdersBefore(rev)
	for n, seen := 0, v.cfg.Now(); n < len(holders); n++ {
		h := &holders[n]
		h.leaseExpiry = committed.Add(h.Lease)
		if earlier := seen.Add(h.leaseLeft); earlier.Before(h.leaseExpiry) {
			h.leaseExpiry = earlier
		}
	}
	res := Proven{Holders: len(holders)}
	reported := map[string]bool{}
	for {
		silent, deadline := p.pendingHolders(rev, holders, committed)
		now := v.cfg.Now()
		if len(silent) == 0 && !now.Before(unknownUntil) {
			res.Acked = holders
			return res, nil
		}
		if unknownUntil.After(deadline) {
			deadline = unknownUntil
		}
		if !now.Before(deadline) {
			res.Expired = silent
			res.Acked = slices.DeleteFunc(holders, func(h Holder) bool { return slices.Contains(silent, h) })
			return res, nil
		}
		tick := time.After(min(deadline.Sub(now), 250*time.Millisecond))
		select {
		case <-ctx.Done():
			if len(silent) == 0 {
				silent = []Holder{unknownHolders}
			}
			return res, &Unproven{Waiting: silent}
		case <-p.ackCh:
			continue
		case <-tick:
		}
		silent, _ = p.pendingHolders(rev, holders, committed)
		if left := unknownUntil.Sub(v.cfg.Now()); len(silent) == 0 && left > 0 && !reported[unknownHolders.Boot] {
			reported[unknownHolders.Boot] = true
			onWait(unknownHolders, left)
		}
		for _, h := range silent {
			if !reported[h.Boot] {
				reported[h.Boot] = true
				onWait(h, h.leaseExpiry.Add(ProofMargin).Sub(v.cfg.Now()))
			}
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
	return v.holders.activeAt(rev, v.feed.lastRecordAt), v.data.created.Add(MaxLease + stream.ClockTolerance)
}

// releasedHolders returns the service processes that have released their lease.
func (v *View) releasedHolders() []Holder {
	v.mu.RLock()
	defer v.mu.RUnlock()
	return v.holders.filter(func(h *holderState) bool { return !h.releasedAt.IsZero() })
}

// pendingHolders returns the holders that have neither acknowledged the change nor released
// their lease, and the time at which the last of their leases is over.
func (p *proof) pendingHolders(rev uint64, holders []Holder, committed time.Time) (out []Holder, deadline time.Time) {
	gone := p.owner.view.releasedHolders()
	p.owner.mu.Lock()
	defer p.owner.mu.Unlock()
	deadline = committed
	for _, h := range holders {
		if p.acks[h.Boot].revision >= rev || slices.ContainsFunc(gone, func(other Holder) bool { return other.Boot == h.Boot }) {
			continue
		}
		out = append(out, h)
		if d := h.leaseExpiry.Add(ProofMargin); d.After(deadline) {
			deadline = d
		}
	}
	return out, deadline
}

// countClosed fills in proven.Closed, proven.Failed and proven.Released from the acknowledgements of the change at revision rev.
func (p *proof) countClosed(rev uint64, proven *Proven) {
	p.owner.mu.Lock()
	defer p.owner.mu.Unlock()
	closed := map[string]int{}
	for _, h := range proven.Acked {
		a := p.acks[h.Boot]
		if a.revision < rev {
			proven.Released = append(proven.Released, h)
			continue
		}
		if a.Unproven {
			proven.Failed = append(proven.Failed, h)
		}
		for node, n := range a.Closed {
			closed[node] = max(closed[node], n)
		}
	}
	for _, n := range closed {
		proven.Closed += n
	}
}
