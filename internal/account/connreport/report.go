// Package connreport lets an auth service tell the membership services which logins it rejected and why it closed a
// connection. The reports are only used for troubleshooting, so it is safe to lose them.
package connreport

import (
	"context"
	"encoding/json"
	"sync"
	"time"

	"unibus.internal/bus"
)

// Subject carries the reports. It has the form unibus.ask.*.*, which accounts.conf allows for the
// services in account CTRL.
const Subject = "unibus.ask.conn-report.v1"

const (
	// Interval is the longest that a report waits before it is sent.
	Interval = 250 * time.Millisecond
	// These limits keep a batch well below the maximum message size.
	maxRefusals = 500
	maxClosings = 4000
)

// Login identifies a group of rejected logins that are counted together.
type Login struct {
	User       string         `json:"user,omitempty"` // nkey; empty if the credential belongs to no user
	Account    bus.AppAccount `json:"account,omitempty"`
	Token      string         `json:"token,omitempty"` // the login token's ID
	Reason     string         `json:"reason"`          // see Explain
	Unverified bool           `json:"unverified,omitempty"`
}

// Refusal represents Count rejected logins. The fields other than Login describe the most recent one.
type Refusal struct {
	Login
	Detail  string    `json:"detail,omitempty"` // further details of Reason; never a secret
	Node    string    `json:"node"`
	Address string    `json:"address"`
	Client  string    `json:"client,omitempty"`
	Count   int       `json:"count"`
	At      time.Time `json:"at"`
}

// Closing says why an auth service asks a server to close a connection. The server's event says only that it was kicked.
type Closing struct {
	Server string `json:"server"` // the server's ID
	CID    uint64 `json:"cid"`
	Reason string `json:"reason"`
}

// Batch is one message on Subject.
type Batch struct {
	Refusals []Refusal `json:"refusals,omitempty"`
	Closings []Closing `json:"closings,omitempty"`
}

// Reporter collects reports, and sends at most one Batch per Interval, however many logins there are. It is safe for concurrent
// use. A nil Reporter discards them.
type Reporter struct {
	mu           sync.Mutex
	batch        Batch
	refusalIndex map[refusalKey]int // index into batch.Refusals
}

type refusalKey struct {
	Login
	address string // distinguishes clients whose credential belongs to no user
}

// NoteRefusal adds a rejected login to the next batch, merging it with earlier rejections of the same login. A new
// entry is dropped if the batch is full. It never blocks.
func (r *Reporter) NoteRefusal(refusal Refusal) {
	if r == nil {
		return
	}

	key := refusalKey{Login: refusal.Login}
	limit := maxRefusals
	if refusal.User == "" {
		// The credential belongs to no user. Anyone can cause such rejections, so they must not crowd out those of real
		// users.
		key.address = refusal.Address
		limit = maxRefusals / 10
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	refusal.Count = 1
	if i, ok := r.refusalIndex[key]; ok {
		refusal.Count += r.batch.Refusals[i].Count
		r.batch.Refusals[i] = refusal
		return
	}

	if len(r.batch.Refusals) >= limit {
		return
	}
	if r.refusalIndex == nil {
		r.refusalIndex = map[refusalKey]int{}
	}
	r.refusalIndex[key] = len(r.batch.Refusals)
	r.batch.Refusals = append(r.batch.Refusals, refusal)
}

// NoteClosing adds the reason for closing a connection to the next batch, unless the batch is full. It never blocks.
func (r *Reporter) NoteClosing(closing Closing) {
	if r == nil {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.batch.Closings) < maxClosings {
		r.batch.Closings = append(r.batch.Closings, closing)
	}
}

// Take returns the reports collected since the last call, and starts a new batch.
func (r *Reporter) Take() Batch {
	r.mu.Lock()
	defer r.mu.Unlock()
	batch := r.batch
	r.batch = Batch{}
	r.refusalIndex = nil
	return batch
}

// Run publishes the collected reports once per Interval, and a last time when ctx is canceled.
func (r *Reporter) Run(ctx context.Context, publish func(subject string, data []byte) error) {
	ticker := time.NewTicker(Interval)
	defer ticker.Stop()

	for ctx.Err() == nil {
		select {
		case <-ctx.Done():
		case <-ticker.C:
		}

		batch := r.Take()
		if len(batch.Refusals)+len(batch.Closings) == 0 {
			continue
		}
		data, _ := json.Marshal(batch) // strings and numbers always encode
		_ = publish(Subject, data)     // reports are only for troubleshooting, so it is safe to lose them
	}
}
