package lease

import (
	"cmp"
	"encoding/json"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
)

// An acknowledgement has the subject unibus.ack.<to>.<boot>, where <to> is the instance that wrote the record, and
// <boot> is the process run that acknowledges it. If the writer is unknown, as after a reload, <to> is allInstances.
// Otherwise only the writer gets it, because nobody else waits for it, and each message costs CPU time in every process
// that receives it.
const (
	ackPrefix = "unibus.ack."
	// WriterHeader is the header of a record that names the instance of its writer.
	WriterHeader = "Unibus-Writer"
)

// ackMessage acknowledges a change: it tells the writer that the sender's View has applied Revision of Key, or a newer one.
// Created distinguishes a recreated stream from the old one.
type ackMessage struct {
	V        int       `json:"v"`
	Instance string    `json:"instance"`
	Boot     string    `json:"boot"`
	Created  time.Time `json:"created"`
	Key      string    `json:"key"`
	Revision uint64    `json:"revision"`
	EnforcementResult
}

// EnforcementResult reports which client connections a service closed to enforce a change of access.
//
// All service instances try to close the same connections. On each server, the first instance counts all of them, and later
// ones only those that remain. The total is therefore the sum, over all servers, of the largest count reported.
type EnforcementResult struct {
	Closed map[string]int `json:"closed_on,omitempty"` // connections that were closed for the change, by node
	// Unproven is true if a server did not confirm that it closed a connection or stopped a delivery, or if the View
	// could not tell which ones to close or stop.
	Unproven bool `json:"unproven,omitempty"`
}

// hold marks an access decision about a user as in progress. Acknowledgements of changes to that user wait until it is
// released.
type hold struct {
	view        *View
	user        bus.UserKey
	once        sync.Once
	pendingAcks []*pendingAck // guarded by holds.mu
}

// holdSet tracks the access decisions in progress, by user. Its mutex must be locked after View.mu.
type holdSet struct {
	mu     sync.Mutex
	byUser map[bus.UserKey]map[*hold]struct{}
}

// pendingAck is the acknowledgement of a change, waiting to be sent when remaining reaches zero. remaining starts at one,
// which markReady subtracts, plus one for each affected access decision in progress.
type pendingAck struct {
	change    access.Change
	writer    string // the instance that gets the acknowledgement; "": everybody
	created   time.Time
	remaining int
	enforced  bool // markReady was called; guarded by holds.mu
	outcome   EnforcementResult

	releasedBoot string // if set, announce that this boot has released its lease instead of acknowledging a change
}

// Hold marks an access decision about user as in progress. Until release is called, the View does not acknowledge new changes
// that affect the user, so their writers wait. Call Hold before reading the View, and release when the decision can have no
// further effect. release may be called repeatedly.
func (v *View) Hold(user bus.UserKey) (release func()) { return v.newHold(user).release }

// newHold registers an access decision about user as in progress.
func (v *View) newHold(user bus.UserKey) *hold {
	h := &hold{view: v, user: user}
	v.holds.mu.Lock()
	defer v.holds.mu.Unlock()

	if v.holds.byUser[user] == nil {
		v.holds.byUser[user] = map[*hold]struct{}{}
	}
	v.holds.byUser[user][h] = struct{}{}
	return h
}

// release marks the access decision as finished, and sends the acknowledgements that were waiting only for it. Repeated
// calls have no effect.
func (h *hold) release() {
	h.once.Do(func() {
		holds := &h.view.holds
		holds.mu.Lock()
		delete(holds.byUser[h.user], h)
		if len(holds.byUser[h.user]) == 0 {
			delete(holds.byUser, h.user)
		}

		var ready []*pendingAck
		for _, ack := range h.pendingAcks {
			ack.remaining--
			if ack.remaining == 0 {
				ready = append(ready, ack)
			}
		}
		holds.mu.Unlock()

		h.view.sendToWriters(ready)
	})
}

// pendingFor creates a pending acknowledgement for each change. Each one waits for markReady, and for the access
// decisions in progress (holds) that the change affects. created is the creation time of the stream with the changes,
// which identifies that stream. writer is the instance that gets the acknowledgements, or "" for all.
//
// The caller holds View.mu and has just applied the changes, so later decisions read the new state.
func (s *holdSet) pendingFor(changes []access.Change, created time.Time, writer string) []*pendingAck {
	s.mu.Lock()
	defer s.mu.Unlock()

	acks := make([]*pendingAck, 0, len(changes))
	for _, change := range changes {
		// remaining starts at 1, which markReady subtracts.
		ack := &pendingAck{change: change, writer: writer, created: created, remaining: 1}
		waitFor := func(holds map[*hold]struct{}) {
			for h := range holds {
				h.pendingAcks = append(h.pendingAcks, ack)
				ack.remaining++
			}
		}

		if change.User != (bus.UserKey{}) {
			waitFor(s.byUser[change.User])
		} else { // a room, or an unreadable key, may concern every decision in progress
			for _, holds := range s.byUser {
				waitFor(holds)
			}
		}
		acks = append(acks, ack)
	}
	return acks
}

// markReady records that the changes of acks have been enforced. It returns the acknowledgements that are ready to
// send, because no access decision in progress is holding them back.
func (s *holdSet) markReady(acks ...*pendingAck) (ready []*pendingAck) {
	s.mu.Lock()
	defer s.mu.Unlock()

	for _, ack := range acks {
		if ack.enforced {
			continue
		}
		ack.enforced = true
		ack.remaining--
		if ack.remaining == 0 {
			ready = append(ready, ack)
		}
	}
	return ready
}

// markEnforcedWith is like markReady, but also stores the result e in p. Later results for the same p are ignored.
func (s *holdSet) markEnforcedWith(p *pendingAck, e EnforcementResult) []*pendingAck {
	s.mu.Lock()
	if !p.enforced {
		p.outcome = e
	}
	s.mu.Unlock()
	return s.markReady(p)
}

// dispatchChanges calls Config.OnChange, if set, for each change in stream order. Each change is acknowledged once
// OnChange has reported it enforced and the affected decisions in progress have finished.
func (v *View) dispatchChanges(acks []*pendingAck) {
	if v.cfg.OnChange == nil {
		v.sendToWriters(v.holds.markReady(acks...))
		return
	}
	for _, ack := range acks {
		v.cfg.OnChange(ack.change, func(result EnforcementResult) { v.sendToWriters(v.holds.markEnforcedWith(ack, result)) })
	}
}

// sendToWriters publishes the messages that writers of access changes wait for. Each element of acks says either "this
// View has applied your change" or "this process has released its lease, so don't wait for it". Losing one is safe,
// because the writer then waits until the lease expires.
func (v *View) sendToWriters(acks []*pendingAck) {
	if len(acks) == 0 {
		return
	}

	// boot identifies this run of the process.
	v.mu.RLock()
	boot := v.barriers.self.Boot
	v.mu.RUnlock()

	for _, ack := range acks {
		if ack.releasedBoot != "" { // a release of the lease
			if err := v.announceRelease(ack.releasedBoot); err != nil {
				v.log.Warn("the others wait for the end of our lease", "err", err)
			}
			continue
		}

		// Skip an acknowledgement that nobody waits for.
		if v.cfg.Lease == 0 || // writers wait only for processes that hold a lease
			ack.change.Revision == 0 { // the key no longer exists
			continue
		}

		if err := v.publishAck(ack, boot); err != nil {
			v.log.Warn("acknowledgement not sent; the writer waits for our lease", "key", ack.change.Key, "err", err)
		}
	}
}

// publishAck sends ack to the writer of the change, or to all services if it names none. boot identifies this run of
// the process.
func (v *View) publishAck(ack *pendingAck, boot string) error {
	value, err := json.Marshal(ackMessage{
		V: 1, Instance: v.Instance(), Boot: boot,
		Created: ack.created, Key: ack.change.Key, Revision: ack.change.Revision, EnforcementResult: ack.outcome,
	})
	if err != nil {
		return err
	}
	return v.cfg.Conn.Publish(ackPrefix+cmp.Or(ack.writer, allInstances)+"."+boot, value)
}
