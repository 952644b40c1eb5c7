package streamaudit

import (
	"context"
	"encoding/json"
	"log/slog"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/audit"
	"unibus.internal/bus/lease"
	"unibus.internal/bus/stream"
	"unibus.internal/bus/sys"
)

// writtenPrefix begins the subject on which a node tells the others that it has written the entry of a group. Its name follows,
// and the body is an announcement. Every release's accounts.conf allows unibus.ask.*.*.
const writtenPrefix = "unibus.ask.stream-audited."

const (
	tickInterval  = 100 * time.Millisecond
	retryInterval = 250 * time.Millisecond
	// takeoverDelay is how long each node waits for the node before it, in the order of their names. It is longer than the
	// election of a new leader of the audit log's stream takes.
	takeoverDelay = 12 * time.Second
	// recordTimeout outlasts most outages. Meanwhile the other nodes wait, because they have no lease.
	recordTimeout = time.Hour
)

// Config configures a Recorder.
type Config struct {
	Login sys.ConnectOptions // of membership-ctrl, for a connection of the Recorder's own
	Conn  *nats.Conn         // in account CTRL
	View  *lease.View
	Audit *audit.Writer
	Node  string
	Log   *slog.Logger
	Now   func() time.Time
}

// announcement says that the first entry of a group is stored.
type announcement struct {
	ID      string   `json:"id"`
	Removal *Removal `json:"removal,omitempty"` // for the node that has not seen the request
}

// Recorder writes the requests to the audit log. It is safe for concurrent use.
type Recorder struct {
	cfg      Config
	folder   *folder
	removals removals
}

// New returns a Recorder. It records while Run is running.
func New(cfg Config) *Recorder {
	return &Recorder{cfg: cfg, folder: newFolder()}
}

// RemovedSince sums up, for each account, the removals after a time that this process has heard of. The newest come first.
func (r *Recorder) RemovedSince(since time.Time) []Summary { return r.removals.sumUp(since) }

// Run records requests until ctx ends, from storage level 10 on. The audit writer must run for longer.
func (r *Recorder) Run(ctx context.Context) {
	if r.cfg.View.WaitLevel(ctx, stream.Level10) != nil {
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
	for isStopping := false; !isStopping; {
		isStopping = stream.Pause(ctx, tickInterval) != nil
		now := r.cfg.Now()
		if _, held := r.cfg.View.Lease(); !held { // after an outage, the nodes must first see each other's leases again
			r.folder.postpone(now.Add(takeoverDelay))
		}
		holders := sync.OnceValue(r.cfg.View.Holders)
		firsts, summaries := r.folder.takeDue(now, isStopping, func(receiver string) time.Duration {
			return writeDelay(holders(), r.cfg.Node, receiver)
		})
		for _, first := range firsts {
			work.Go(func() { r.write(ctx, first) })
		}
		for _, e := range summaries {
			r.cfg.Audit.RecordAsync(e)
		}
	}
}

// writeDelay returns how long node self waits before it writes a request, so that the nodes before it by name can write it
// first. receiver is the node whose server has received the request, and which therefore does not see it.
func writeDelay(holders []lease.Holder, self, receiver string) time.Duration {
	before := map[string]bool{}
	for _, h := range holders {
		if h.Service == "membership" && h.Node < self && h.Node != receiver {
			before[h.Node] = true
		}
	}
	return time.Duration(len(before)) * takeoverDelay
}

// write stores an entry, and then tells the other nodes. If it fails, one of them takes over.
func (r *Recorder) write(ctx context.Context, first firstEntry) {
	ctx, cancel := context.WithTimeout(ctx, recordTimeout)
	defer cancel()
	err := r.cfg.Audit.Record(ctx, first.entry)
	if err == nil {
		err = r.announce(first)
	}
	if err != nil {
		r.cfg.Log.Warn("a request to remove a stream is left to the other nodes to record",
			"action", first.entry.Action, "key", first.entry.Actor, "detail", first.entry.Detail, "err", err)
	}
}

func (r *Recorder) announce(first firstEntry) error {
	a := announcement{ID: first.id}
	if e := first.entry; !first.isPartial && e.Stream != "" {
		a.Removal = &Removal{e.At, e.Account, e.Stream, e.Actor, e.Action == bus.AuditStreamPurge}
	}
	body, err := json.Marshal(a)
	if err != nil {
		return err
	}
	return r.cfg.Conn.Publish(writtenPrefix+r.cfg.Node, body)
}

// receive passes the requests to the folder, and reconnects until ctx ends.
func (r *Recorder) receive(ctx context.Context) {
	var parser requestParser
	var warnedAt time.Time
	for {
		err := follow(ctx, r.cfg.Login, func(m message) {
			if req, ok := parser.parse(m); ok {
				r.folder.add(req, r.cfg.Now())
			}
		})
		if stream.Pause(ctx, retryInterval) != nil {
			return
		}
		if now := r.cfg.Now(); now.Sub(warnedAt) > time.Minute {
			warnedAt = now
			r.cfg.Log.Info("reconnecting to see who deletes streams", "why", err)
		}
	}
}

func (r *Recorder) handleAnnouncement(m *nats.Msg) {
	var a announcement
	if json.Unmarshal(m.Data, &a) != nil {
		return
	}
	if m.Subject != writtenPrefix+r.cfg.Node {
		r.folder.noteWritten(a.ID, r.cfg.Now())
	}
	if a.Removal != nil {
		r.removals.add(*a.Removal)
	}
}
