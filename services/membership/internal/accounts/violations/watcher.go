package violations

import (
	"context"
	"encoding/json"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/logline"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/internal/tick"
)

// Subject carries the nodes' reports. It has the form unibus.ask.*.*, which accounts.conf allows.
const Subject = "unibus.ask.violations.v1"

const (
	// ReportInterval is how often a node sends a Report, even an empty one.
	ReportInterval = time.Second
	// retryInterval is the pause before a log that has failed is opened again.
	retryInterval = 2 * time.Second
	// serverTimeout limits the questions to the server for one report.
	serverTimeout = 3 * time.Second

	// These limit the work for one report. A connection has its own limit, so that it can't crowd out the others.
	maxConnections        = 100
	maxLinesPerConnection = 16
	// violationsPerReport keeps a report well below the largest message.
	violationsPerReport = 250
)

// Report is one message on Subject.
type Report struct {
	Node       string      `json:"node"`
	Since      time.Time   `json:"since,omitzero"` // when the node began to see all violations; zero if it doesn't see them
	Violations []Violation `json:"violations,omitempty"`
}

// Violation says that the server has denied a connection the same thing Count times.
type Violation struct {
	Kind    logline.Kind   `json:"kind"`
	User    string         `json:"user"`              // nkey
	Account bus.AppAccount `json:"account,omitempty"` // empty for the rooms
	Token   string         `json:"token,omitempty"`   // the login token's ID
	Subject string         `json:"subject,omitempty"` // empty for the rooms, or if the log has garbled it
	Address string         `json:"address"`
	Client  string         `json:"client,omitempty"`
	Count   int            `json:"count"`
}

// Config configures a Watcher.
type Config struct {
	Node    string
	Path    string // the server's log file, or a socket that sends its journal; empty if there is neither
	Monitor *sys.Monitor
	Publish func(subject string, data []byte) error
	Log     *slog.Logger
	Now     func() time.Time
}

// Watcher follows the log of this node's server.
type Watcher struct {
	cfg Config

	mu      sync.Mutex
	log     logState
	pending map[uint64]map[string]int // the lines since the last report, by connection ID, with how often each was logged
}

// logState is what a Watcher knows about the log that it has open. It is zero if there is none.
type logState struct {
	openedAt      time.Time
	completeSince time.Time // no line has been lost since
	lastLineAt    time.Time
	isReloading   bool // the last line is from the middle of a reload, which may have sent the log elsewhere
}

// New returns a Watcher. It does nothing until Run is called.
func New(cfg Config) *Watcher {
	return &Watcher{cfg: cfg, pending: map[uint64]map[string]int{}}
}

// Run follows the log and sends reports until ctx is canceled.
func (w *Watcher) Run(ctx context.Context) {
	if w.cfg.Path == "" {
		return
	}

	var work sync.WaitGroup
	defer work.Wait()
	work.Go(func() { w.keepFollowing(ctx) })

	for tick.Pause(ctx, ReportInterval) == nil {
		w.send(w.takeReport(ctx))
	}
}

// keepFollowing reads the log, and opens it again whenever that fails.
func (w *Watcher) keepFollowing(ctx context.Context) {
	for hasWarned := false; ; hasWarned = true {
		now := w.cfg.Now()
		w.setLogState(logState{openedAt: now, completeSince: now})
		err := follow(ctx, w.cfg.Path, w.cfg.Now, w.addLine)
		w.setLogState(logState{})

		if tick.Pause(ctx, retryInterval) != nil {
			return
		}
		if !hasWarned {
			w.cfg.Log.Warn("cannot read the log of nats-server, so permission violations are unknown", "path", w.cfg.Path, "err", err)
		}
	}
}

func (w *Watcher) setLogState(state logState) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.log = state
}

// addLine keeps a line for the next report if it looks like a violation. It does little work, because one client can
// cause many thousands of lines in a second.
func (w *Watcher) addLine(line string, at time.Time) {
	message, isFromServer := logline.Message(line)
	if !isFromServer {
		return
	}

	w.mu.Lock()
	defer w.mu.Unlock()
	w.log.lastLineAt = at
	w.log.isReloading = strings.HasPrefix(message, "[INF] Reloaded: ")

	cid, isAboutClient := logline.ConnectionID(message)
	if at.Before(w.log.openedAt) || !isAboutClient || !strings.Contains(message, " Violation - ") {
		return
	}

	counts := w.pending[cid]
	switch {
	case counts == nil && len(w.pending) == maxConnections:
		w.log.completeSince = at
	case counts == nil:
		w.pending[cid] = map[string]int{message: 1}
	case counts[message] > 0, len(counts) < maxLinesPerConnection:
		counts[message]++
	}
}

// takeReport returns the violations since the last call that the server confirms.
func (w *Watcher) takeReport(ctx context.Context) Report {
	ctx, cancel := context.WithTimeout(ctx, serverTimeout)
	defer cancel()

	w.mu.Lock()
	pending := w.pending
	w.pending = map[uint64]map[string]int{}
	w.mu.Unlock()

	report := Report{Node: w.cfg.Node}
	var server struct {
		Start time.Time `json:"start"`
	}
	serverErr := w.cfg.Monitor.Read(ctx, "/varz", &server)

	hasLostLines := false
	for cid, counts := range pending {
		conn, err := w.cfg.Monitor.FindConnection(ctx, cid)
		if err != nil {
			hasLostLines = true
			continue
		}
		report.Violations = append(report.Violations, confirm(conn, counts)...)
	}

	w.mu.Lock()
	defer w.mu.Unlock()
	if hasLostLines {
		w.log.completeSince = w.cfg.Now()
	}
	if serverErr == nil && w.log.isWrittenBy(server.Start) {
		report.Since = w.log.completeSince
	}
	return report
}

// isWrittenBy reports whether the server that started at the given time writes to this log. An operator's settings can
// send its lines elsewhere, and silence must not pass for a lack of violations.
func (s logState) isWrittenBy(serverStart time.Time) bool {
	return s.lastLineAt.After(serverStart) && !s.isReloading
}

// send publishes report, in several messages if it is large. Reports are only for troubleshooting, so it is safe to lose
// them.
func (w *Watcher) send(report Report) {
	parts := slices.Collect(slices.Chunk(report.Violations, violationsPerReport))
	if len(parts) == 0 {
		parts = append(parts, nil)
	}
	for _, part := range parts {
		data, _ := json.Marshal(Report{Node: report.Node, Since: report.Since, Violations: part}) // strings and numbers always encode
		_ = w.cfg.Publish(Subject, data)
	}
}
