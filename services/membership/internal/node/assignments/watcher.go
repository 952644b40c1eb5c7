package assignments

import (
	"context"
	"encoding/json"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/internal/health/condition"
	"unibus.internal/internal/health/metaleader"
	"unibus.internal/internal/natsd/sys"
)

const (
	// subjectPrefix is followed by the name of the sender. The subject has the form unibus.ask.*.*, which accounts.conf allows.
	subjectPrefix = "unibus.ask.assignments."

	// A node decides every idleInterval, and publishes its summary every summaryInterval. It does both more often while
	// the nodes differ or its server has just started, because a wrong leader can do harm during that time.
	idleInterval          = time.Second
	summaryInterval       = 2 * time.Second
	activeInterval        = 250 * time.Millisecond
	activeSummaryInterval = 500 * time.Millisecond

	// handoverInterval is the pause after asking for a handover, in which the new leader is elected.
	handoverInterval = 500 * time.Millisecond
	// prepareInterval is how often the auth service is asked to stay ready for a handover.
	prepareInterval = 5 * time.Second
	// After a server's start, the peers get greetingTime to send a summary, and comparisonTimeout to send a comparable one.
	greetingTime      = 3 * time.Second
	comparisonTimeout = 20 * time.Second
	// problemTimeout is how long the metadata may be unreadable without a warning, because the server replaces its files.
	problemTimeout = time.Minute

	day            = 24 * time.Hour
	maxLoggedNames = 100
)

// Config configures a Watcher.
type Config struct {
	Node        string
	Conn        *nats.Conn // connection to account CTRL
	Monitor     *sys.Monitor
	ListingPath string // where the store check writes its Listing
	// RestartBlocker returns why the local server must not restart automatically, or "" if it may.
	RestartBlocker func() string

	Log *slog.Logger
	Now func() time.Time
}

// Status is what a node knows about forgotten assignments. The zero value means that there is nothing to do.
type Status struct {
	Fault   bus.NodeFault // set while the local assignments are in doubt; no other node may restart then
	Warning bus.NodeFault // set while they can't be read

	Lacks        bool     // the local server is missing assignments
	HasLacked    bool     // it is, or was within the last day, so its interest streams may have dropped messages
	LackingPeers []string // the other nodes that are missing assignments
	IsComparing  bool     // the local server has just started, and hasn't been compared with the running peers yet

	// RestartID is nonzero while the local server should restart. It differs for each run of the server.
	RestartID int64
}

// Notices returns the problems to report. They name no stream or consumer.
func (s Status) Notices() []bus.NodeFault {
	return slices.DeleteFunc([]bus.NodeFault{s.Fault, s.Warning}, func(f bus.NodeFault) bool { return f.Code == "" })
}

// Watcher compares the local server's assignments with those of the other nodes while Run runs.
type Watcher struct {
	cfg    Config
	status atomic.Pointer[Status]

	// Only Run uses the following fields.
	tracker    *tracker
	file       listingFile
	goneInTerm map[string]uint64 // see facts

	serverID       string
	serverSince    time.Time
	hasAskedToStop bool        // during this run of the server
	restartedAt    []time.Time // within the last day
	lackedAt       time.Time
	readableAt     time.Time
	publishedAt    time.Time
	handedOverAt   time.Time
	preparedAt     time.Time
	loggedExtra    map[string]int // by peer: how many assignments it lacked when that was last logged
}

// New returns a Watcher that does nothing until Run is called.
func New(cfg Config) *Watcher {
	w := &Watcher{
		cfg: cfg, tracker: newTracker(), file: listingFile{path: cfg.ListingPath}, goneInTerm: map[string]uint64{},
		readableAt: cfg.Now(), loggedExtra: map[string]int{},
	}
	w.status.Store(&Status{})
	return w
}

// Status returns the latest result. It never blocks, and is safe for concurrent use.
func (w *Watcher) Status() Status { return *w.status.Load() }

// Run exchanges summaries with the other nodes and acts on differences, until ctx is canceled.
func (w *Watcher) Run(ctx context.Context) {
	messages := make(chan *nats.Msg, 64)
	sub, err := w.cfg.Conn.ChanSubscribe(subjectPrefix+"*", messages)
	if err != nil {
		w.cfg.Log.Error("this node does not compare its consumers with the other nodes'", "err", err)
		return
	}
	defer func() { _ = sub.Unsubscribe() }()

	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case msg := <-messages:
			var s summary
			if json.Unmarshal(msg.Data, &s) == nil && s.Node != "" && s.Node != w.cfg.Node {
				w.tracker.receive(s, w.cfg.Now())
			}
		case <-timer.C:
			timer.Reset(w.step(ctx))
		}
	}
}

// step compares, decides and acts once, and returns the time until the next step.
func (w *Watcher) step(ctx context.Context) time.Duration {
	serverID := w.cfg.Conn.ConnectedServerId()
	if serverID == "" { // keep the status, because the server may be down for its repair
		return activeInterval
	}

	now := w.cfg.Now()
	w.noteServer(serverID, now)
	listing := w.file.read()
	w.tracker.compare(listing, now)
	w.logLackingPeers()

	isComparing := w.isComparing(listing, now)
	isTroubled := w.tracker.differs() || w.tracker.hasLackingPeer()
	var d decision
	if isTroubled {
		d = decide(w.gatherFacts(ctx, now))
		w.handOver(d.successor, now)
	} else {
		clear(w.goneInTerm)
	}
	w.storeStatus(d, listing, isComparing, now)

	if isTroubled || isComparing {
		w.publish(listing, activeSummaryInterval, now)
		return activeInterval
	}
	w.publish(listing, summaryInterval, now)
	return idleInterval
}

// noteServer notices that the local server has restarted, and counts the restart if this node asked for it.
func (w *Watcher) noteServer(serverID string, now time.Time) {
	w.restartedAt = slices.DeleteFunc(w.restartedAt, func(at time.Time) bool { return now.Sub(at) >= day })
	if serverID == w.serverID {
		return
	}

	if w.hasAskedToStop {
		w.restartedAt = append(w.restartedAt, now)
	}
	w.serverID = serverID
	w.serverSince = now
	w.hasAskedToStop = false
}

// isComparing reports whether the local server has just started, and a first result from a peer is still to be expected.
func (w *Watcher) isComparing(listing Listing, now time.Time) bool {
	uptime := now.Sub(w.serverSince)
	if uptime >= comparisonTimeout {
		return false
	}

	compared := 0
	for _, p := range w.tracker.peers {
		isPending := len(p.summaries) > 0 && p.comparedAt.Before(w.serverSince)
		if isPending || !p.unexplainedSince.IsZero() {
			return true
		}
		if !p.comparedAt.Before(w.serverSince) {
			compared++
		}
	}
	return listing.Last > 0 && compared < 2 && uptime < greetingTime
}

func (w *Watcher) gatherFacts(ctx context.Context, now time.Time) facts {
	server, err := readServer(ctx, w.cfg.Monitor, w.cfg.Node) // after an error the leader is unknown, so nothing is done
	if err == nil {
		w.noteGonePeers(server)
	}
	return facts{
		tracker: w.tracker, now: now, node: w.cfg.Node, serverSince: w.serverSince,
		leader: server.leader, term: server.term, connected: server.connected, goneInTerm: w.goneInTerm,
		restartBlocker: w.cfg.RestartBlocker(), restartsInLastDay: len(w.restartedAt),
	}
}

func (w *Watcher) noteGonePeers(server serverState) {
	for node, p := range w.tracker.peers {
		_, isNoted := w.goneInTerm[node]
		switch {
		case !p.lacks || slices.Contains(server.connected, node):
			delete(w.goneInTerm, node)
		case !isNoted:
			w.goneInTerm[node] = server.term
		}
	}
}

// handOver asks an auth service to move the metadata to successor, or this node's to be ready for that if successor is "".
// A request that fails is repeated, because the next decision is the same.
func (w *Watcher) handOver(successor string, now time.Time) {
	switch {
	case successor == "" && now.Sub(w.preparedAt) >= prepareInterval:
		w.preparedAt = now
	case successor != "" && now.Sub(w.handedOverAt) >= handoverInterval:
		w.handedOverAt = now
		w.cfg.Log.Warn("this node asks for another metadata leader, because a node has forgotten consumers or streams", "to", successor)
	default:
		return
	}

	// A node that lacks assignments has often just started or is about to stop, so its auth service may admit nobody.
	mover := w.cfg.Node
	if successor != "" && w.tracker.countMissing() > 0 {
		mover = successor
	}
	_ = w.cfg.Conn.Publish(metaleader.Subject(mover), []byte(successor))
}

func (w *Watcher) publish(listing Listing, interval time.Duration, now time.Time) {
	if listing.Last == 0 || now.Sub(w.publishedAt) < interval {
		return
	}
	w.publishedAt = now

	maxIDBytes := int(w.cfg.Conn.MaxPayload()) * 2 / 3 // leaves room for base64 and the other fields
	if data, err := json.Marshal(w.tracker.summarize(w.cfg.Node, listing, maxIDBytes)); err == nil {
		_ = w.cfg.Conn.Publish(subjectPrefix+w.cfg.Node, data) // the next summary replaces a lost one
	}
}

func (w *Watcher) storeStatus(d decision, listing Listing, isComparing bool, now time.Time) {
	status := Status{Fault: d.fault, Lacks: w.tracker.countMissing() > 0, IsComparing: isComparing}
	if status.Lacks {
		w.lackedAt = now
	}
	status.HasLacked = now.Sub(w.lackedAt) < day
	for node, p := range w.tracker.peers {
		if p.lacks {
			status.LackingPeers = append(status.LackingPeers, node)
		}
	}

	if d.shouldRestart {
		w.hasAskedToStop = true
		status.RestartID = w.serverSince.UnixNano()
	}

	if listing.Problem == "" {
		w.readableAt = now
	} else if now.Sub(w.readableAt) >= problemTimeout {
		status.Warning = bus.NodeFault{
			Code: condition.StoreUnchecked, What: "its consumers can't be compared with the other nodes', because its metadata is unreadable",
			Next: "journalctl -u unibus-store, on " + w.cfg.Node,
		}
	}

	previous := w.status.Swap(&status)
	switch {
	case status.Fault == previous.Fault:
	case status.Fault.Code == "":
		w.cfg.Log.Info("this node has all consumers and streams again")
	default:
		w.cfg.Log.Error("this node has forgotten consumers or streams", "what", status.Fault.What)
	}
}

// logLackingPeers logs the assignments that a peer lacks, whenever their number changes. The peer doesn't know their names.
func (w *Watcher) logLackingPeers() {
	for node, p := range w.tracker.peers {
		if len(p.extra) > 0 && len(p.extra) != w.loggedExtra[node] {
			w.cfg.Log.Warn("another node lacks consumers or streams that this node has",
				"peer", node, "count", len(p.extra), "names", p.extra[:min(len(p.extra), maxLoggedNames)])
		}
		w.loggedExtra[node] = len(p.extra)
	}
}
