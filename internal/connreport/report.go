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

// Subject has the form unibus.ask.*.*, which every release's accounts.conf allows to the services in account CTRL.
const Subject = "unibus.ask.conn-report.v1"

const (
	// Interval is the longest time for which a report waits to be sent.
	Interval = 250 * time.Millisecond
	// The limits of one batch keep it well below the largest message.
	maxRefusals = 500
	maxClosings = 4000
)

// Login is what the refusals that are counted together have in common.
type Login struct {
	User       string         `json:"user,omitempty"` // nkey; empty if the credential belongs to no user
	Account    bus.AppAccount `json:"account,omitempty"`
	Token      string         `json:"token,omitempty"` // ID
	Reason     string         `json:"reason"`          // see bus.ConnectionEvent.Explain
	Unverified bool           `json:"unverified,omitempty"`
}

// Refusal stands for Count refused logins. The fields beside Login are those of the last one.
type Refusal struct {
	Login
	Detail  string    `json:"detail,omitempty"` // words that make Reason more exact; never a secret
	Node    string    `json:"node"`
	Address string    `json:"address"`
	Client  string    `json:"client,omitempty"`
	Count   int       `json:"count"`
	At      time.Time `json:"at"`
}

// Closing says why an auth service asks a server to close a connection. The server's event says only that it was kicked.
type Closing struct {
	Server string `json:"server"` // ID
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
	mu       sync.Mutex
	batch    Batch
	position map[refusalKey]int // in batch.Refusals
}

type refusalKey struct {
	Login
	address string // tells clients apart whose credential belongs to no user
}

// NoteRefusal reports one refused login. It never blocks.
func (r *Reporter) NoteRefusal(refusal Refusal) {
	if r == nil {
		return
	}
	key := refusalKey{Login: refusal.Login}
	limit := maxRefusals
	if refusal.User == "" { // anybody can cause such refusals, so they must not crowd out those of users
		key.address = refusal.Address
		limit = maxRefusals / 10
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	refusal.Count = 1
	if i, ok := r.position[key]; ok {
		refusal.Count += r.batch.Refusals[i].Count
		r.batch.Refusals[i] = refusal
		return
	}
	if len(r.batch.Refusals) >= limit {
		return
	}
	if r.position == nil {
		r.position = map[refusalKey]int{}
	}
	r.position[key] = len(r.batch.Refusals)
	r.batch.Refusals = append(r.batch.Refusals, refusal)
}

// NoteClosing reports why a connection is about to be closed. It never blocks.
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

// Take returns what has been reported since the last call.
func (r *Reporter) Take() Batch {
	r.mu.Lock()
	defer r.mu.Unlock()
	batch := r.batch
	r.batch = Batch{}
	r.position = nil
	return batch
}

// Run publishes the reports until ctx ends.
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
		data, _ := json.Marshal(batch) // texts and numbers never fail
		_ = publish(Subject, data)
	}
}
