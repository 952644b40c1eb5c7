package streamaudit

import (
	"context"
	"encoding/json"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/internal/control/audit"
	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/internal/tick"
)

// writtenPrefix, followed by a node's name, is the subject on which that node announces that it has written a group's
// entry. accounts.conf allows unibus.ask.*.*.
const writtenPrefix = "unibus.ask.stream-audited."

const (
	tickInterval  = 100 * time.Millisecond
	retryInterval = 250 * time.Millisecond
	// takeoverDelay is how long each node waits for the node before it, in name order. It is longer than a leader
	// election for the audit log's stream.
	takeoverDelay = 12 * time.Second
	// recordTimeout outlasts most outages. Meanwhile the other nodes wait, because they have no lease.
	recordTimeout = time.Hour
)

// Config configures a Recorder.
type Config struct {
	Login sys.ConnectOptions // of membership-ctrl, for the Recorder's own connection
	Conn  *nats.Conn         // in account CTRL
	View  *lease.View
	Audit *audit.Writer
	Node  string
	Log   *slog.Logger
	Now   func() time.Time

	Nodes func() []string // returns the names of all nodes, without a request
	// IsDurable reports whether the latest statistics have such a durable consumer, without a request.
	IsDurable func(account bus.AppAccount, stream, consumer string) bool
}

// announcement says that the first entry of a group is stored.
type announcement struct {
	ID       string         `json:"id"`
	Removal  *Removal       `json:"removal,omitempty"`   // for the node that didn't see the request
	EditedIn bus.AppAccount `json:"edited_in,omitempty"` // likewise, the account of a stream that may have changed
}

// Recorder writes the requests to the audit log. It is safe for concurrent use.
type Recorder struct {
	cfg      Config
	grouper  *requestGrouper
	removals removals
	known    *knownState

	hasMissedRequests atomic.Bool // the connection has failed since the last survey
}

// New returns a Recorder. It records while Run is running.
func New(cfg Config) *Recorder {
	return &Recorder{cfg: cfg, grouper: newRequestGrouper(), known: newKnownState(cfg.IsDurable)}
}

// RemovedSince summarizes, for each account, the stream deletes and purges after since that this process has heard of,
// newest first.
func (r *Recorder) RemovedSince(since time.Time) []Summary { return r.removals.summarize(since) }

// Run writes the requests to the audit log until ctx is canceled. It starts once the View has a
// lease. The audit writer must outlive it.
func (r *Recorder) Run(ctx context.Context) {
	if r.cfg.View.WaitLease(ctx) != nil {
		return
	}

	sub, err := r.cfg.Conn.Subscribe(writtenPrefix+"*", r.handleAnnouncement)
	if err != nil {
		r.cfg.Log.Error("this node does not record who deletes streams", "err", err)
		return
	}
	defer func() { _ = sub.Unsubscribe() }()

	var work sync.WaitGroup
	defer work.Wait()
	work.Go(func() { r.receive(ctx) })
	work.Go(func() { r.keepSettingsCurrent(ctx) })

	// Periodically write the entries that are due. Repeated requests form a group, which gets one entry for its first
	// request and a summary of the repeats. Make one last pass after ctx is canceled, to flush the open groups.
	for isStopping := false; !isStopping; {
		isStopping = tick.Pause(ctx, tickInterval) != nil
		now := r.cfg.Now()

		// No lease means an outage. Afterwards, the nodes must see each other's leases again before they decide who
		// writes.
		if _, hasLease := r.cfg.View.Lease(); !hasLease {
			r.grouper.postpone(now.Add(takeoverDelay))
		}

		leaseHolders := sync.OnceValue(r.cfg.View.Holders)
		firsts, summaries := r.grouper.takeDue(now, isStopping, func(receiver string) time.Duration {
			return writeDelay(leaseHolders(), r.cfg.Node, receiver)
		})

		for _, first := range firsts {
			work.Go(func() { r.write(ctx, first) })
		}
		for _, e := range summaries {
			r.cfg.Audit.RecordAsync(e)
		}
	}
}

// writeDelay returns how long the node named self waits before it writes the audit entry for a request.
// Only one node should write it, so they take turns in name order, takeoverDelay apart. services lists
// the running services of all nodes.
//
// clientsNode, the node that the client is connected to, gets no turn because it never sees the request. nats-server
// only shows us copies of the requests that reach it from another server. For example, if the client is on n1, then n2
// writes at once, and n3 after one takeoverDelay.
func writeDelay(services []lease.Holder, self, clientsNode string) time.Duration {
	earlierNodes := map[string]bool{}
	for _, h := range services {
		if h.Service == "membership" && h.Node < self && h.Node != clientsNode {
			earlierNodes[h.Node] = true
		}
	}
	return time.Duration(len(earlierNodes)) * takeoverDelay
}

// write stores the audit entry for the first of a group of repeated requests, and then
// tells the other nodes. If it fails, one of them takes over.
func (r *Recorder) write(ctx context.Context, first firstEntry) {
	ctx, cancel := context.WithTimeout(ctx, recordTimeout)
	defer cancel()

	err := r.cfg.Audit.Record(ctx, first.entry)
	if err == nil {
		err = r.announce(first)
	}
	if err != nil {
		r.cfg.Log.Warn("a request about a stream is left to the other nodes to record",
			"action", first.entry.Action, "key", first.entry.Actor, "detail", first.entry.Detail, "err", err)
	}
}

// announce tells all nodes that an audit entry is stored, so that they don't write it too. For a delete or full purge
// of a named stream, it includes the details, because the node that the client is connected to never sees the request.
func (r *Recorder) announce(first firstEntry) error {
	message := announcement{ID: first.id}
	switch entry := first.entry; {
	case entry.Action == bus.AuditStreamUpdate:
		message.EditedIn = entry.Account
	case entry.Action != bus.AuditStreamConsumerDelete && !first.isPartial && entry.Stream != "":
		message.Removal = &Removal{entry.At, entry.Account, entry.Stream, entry.Actor, entry.Action == bus.AuditStreamPurge}
	}

	body, err := json.Marshal(message)
	if err != nil {
		return err
	}
	return r.cfg.Conn.Publish(writtenPrefix+r.cfg.Node, body)
}

// receive passes the requests that need an entry to the grouper, which combines repeated ones. It reconnects as needed
// until ctx is canceled.
func (r *Recorder) receive(ctx context.Context) {
	var parser requestParser
	var warnedAt time.Time
	for {
		err := watchRequests(ctx, r.cfg.Login, func(m message) {
			req, ok := parser.parse(m)
			if !ok {
				return
			}
			if isAudited := r.known.observe(&req, m.body, r.cfg.Now()); isAudited {
				r.grouper.add(req, r.cfg.Now())
			}
		})
		r.hasMissedRequests.Store(true)
		if tick.Pause(ctx, retryInterval) != nil {
			return
		}

		// Log at most once a minute.
		if now := r.cfg.Now(); now.Sub(warnedAt) > time.Minute {
			warnedAt = now
			r.cfg.Log.Info("reconnecting to see who deletes streams", "why", err)
		}
	}
}

// handleAnnouncement processes a node's notice that it has written an audit entry. It receives this node's own notices
// too.
func (r *Recorder) handleAnnouncement(m *nats.Msg) {
	var a announcement
	if json.Unmarshal(m.Data, &a) != nil {
		return
	}

	if m.Subject != writtenPrefix+r.cfg.Node {
		r.grouper.markWrittenByPeer(a.ID, r.cfg.Now())
	}
	if a.Removal != nil {
		r.removals.add(*a.Removal)
	}
	if a.Removal != nil && !a.Removal.IsPurge {
		r.known.forgetOlder(streamKey{a.Removal.Account, a.Removal.Stream}, a.Removal.At)
		r.known.doubt(a.Removal.Account) // the request may have failed, or the stream may be back
	}
	if a.EditedIn != "" {
		r.known.doubt(a.EditedIn)
	}
}
