package lease

import (
	"cmp"
	"encoding/json"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
)

// An acknowledgement has the subject unibus.ack.<to>.<boot>: the instance that has
// written the record, and the boot that acknowledges it. If the writer is unknown, as
// after a reload, <to> is allInstances. The others do not wait for it, and each message
// costs processor time in every process that receives it.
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
	// Unproven is true if a server did not confirm that it closed a connection or ended a delivery, or if the View could not
	// tell which ones to end.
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
// which markEnforced subtracts, plus one for each affected access decision in progress.
type pendingAck struct {
	change    access.Change
	writer    string // the instance that gets the acknowledgement; "": everybody
	created   time.Time
	remaining int
	enforced  bool // markEnforced was called; guarded by holds.mu
	outcome   EnforcementResult

	releasedBoot string // if set, announce that this boot has released its lease instead of acknowledging a change
}

// Hold marks an access decision about user as in progress. Until release is called, the View does not acknowledge new changes
// that affect the user, so their writers wait. Call Hold before reading the View, and release when the decision can have no
// further effect. release may be called repeatedly.
func (v *View) Hold(user bus.UserKey) (release func()) { return v.newHold(user).release }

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

func (h *hold) release() {
	h.once.Do(func() {
		s := &h.view.holds
		s.mu.Lock()
		delete(s.byUser[h.user], h)
		if len(s.byUser[h.user]) == 0 {
			delete(s.byUser, h.user)
		}
		var free []*pendingAck
		for _, p := range h.pendingAcks {
			if p.remaining--; p.remaining == 0 {
				free = append(free, p)
			}
		}
		s.mu.Unlock()
		h.view.acknowledge(free)
	})
}

// pendingFor creates a pending acknowledgement for each change. Each one waits for markEnforced, and for the decisions in
// progress that the change affects. The caller holds View.mu and has just applied the changes, so later decisions read the new
// state.
func (s *holdSet) pendingFor(changes []access.Change, created time.Time, writer string) []*pendingAck {
	s.mu.Lock()
	defer s.mu.Unlock()
	out := make([]*pendingAck, 0, len(changes))
	for _, c := range changes {
		p := &pendingAck{change: c, writer: writer, created: created, remaining: 1}
		wait := func(hs map[*hold]struct{}) {
			for h := range hs {
				h.pendingAcks = append(h.pendingAcks, p)
				p.remaining++
			}
		}
		if c.User != (bus.UserKey{}) {
			wait(s.byUser[c.User])
		} else { // a room, or an unreadable key: it may concern every open decision
			for _, hs := range s.byUser {
				wait(hs)
			}
		}
		out = append(out, p)
	}
	return out
}

// markEnforced records that the changes of acks have been enforced. It returns the acknowledgements that are now ready to
// send.
func (s *holdSet) markEnforced(acks ...*pendingAck) (free []*pendingAck) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, p := range acks {
		if p.enforced {
			continue
		}
		p.enforced = true
		if p.remaining--; p.remaining == 0 {
			free = append(free, p)
		}
	}
	return free
}

// markEnforcedWith is like markEnforced, but also stores the result e in p. Later results for the same p are ignored.
func (s *holdSet) markEnforcedWith(p *pendingAck, e EnforcementResult) []*pendingAck {
	s.mu.Lock()
	if !p.enforced {
		p.outcome = e
	}
	s.mu.Unlock()
	return s.markEnforced(p)
}

// dispatchChanges calls Config.OnChange, if set, for each change in stream order. Each change is acknowledged once OnChange
// has reported it enforced and the affected decisions in progress have ended.
func (v *View) dispatchChanges(acks []*pendingAck) {
	if v.cfg.OnChange == nil {
		v.acknowledge(v.holds.markEnforced(acks...))
		return
	}
	for _, p := range acks {
		v.cfg.OnChange(p.change, func(e EnforcementResult) { v.acknowledge(v.holds.markEnforcedWith(p, e)) })
	}
}

// acknowledge publishes acks to the writers of the changes. Losing one is safe: the writer then waits until this View's lease
// expires.
func (v *View) acknowledge(acks []*pendingAck) {
	if len(acks) == 0 {
		return
	}
	v.mu.RLock()
	boot := v.barriers.self.Boot
	v.mu.RUnlock()
	for _, p := range acks {
		if p.releasedBoot != "" {
			announceRelease(v, p.releasedBoot)
			continue
		}
		if v.cfg.Lease == 0 || p.change.Revision == 0 { // nobody waits for this process, or the key no longer exists
			continue
		}
		value, err := json.Marshal(ackMessage{
			V: 1, Instance: v.Instance(), Boot: boot,
			Created: p.created, Key: p.change.Key, Revision: p.change.Revision, EnforcementResult: p.outcome,
		})
		if err == nil {
			err = v.cfg.Conn.Publish(ackPrefix+cmp.Or(p.writer, allInstances)+"."+boot, value)
		}
		if err != nil {
			v.log.Warn("acknowledgement not sent; the writer waits for our lease", "key", p.change.Key, "err", err)
		}
	}
}
