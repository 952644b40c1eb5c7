package presence

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/line"
	"unibus.internal/bus/stream"
	"unibus.internal/bus/sys"
)

const (
	// surveyInterval is the time between two surveys if nobody requests one. It is also the most by which a last-seen time
	// is too early after a server has crashed.
	surveyInterval = 5 * time.Minute
	// surveyTimeout is how long a survey waits for the nodes. A dead node delays it by this much.
	surveyTimeout = 2 * time.Second
)

// survey is what all nodes have reported at one time. It is immutable.
type survey struct {
	began, ended time.Time
	connected    map[string]bool // by nkey, and by login token: see tokenPrefix
	silent       []string        // nodes whose server or membership service has not responded
	connections  int64           // see countConnections
	// epoch changes whenever a user may have been missed or was unable to connect. It is empty if that is the case now.
	epoch string
}

// isFresh reports whether s may be reused. Every owner of a room can request a survey, and its cost grows with the number
// of connections, so the time for which it is reused does too.
func (s *survey) isFresh(now time.Time) bool {
	age := now.Sub(s.ended)
	return age >= 0 && age < time.Second+time.Duration(max(s.connections, int64(len(s.connected))))*time.Millisecond
}

// isContinuous reports whether the time between two surveys counts as observed. A long gap means that this process was
// frozen, or that its clock was set. Round(0) selects the wall clock, by which the ledger measures.
func isContinuous(previous, next *survey) bool {
	gap := next.began.Round(0).Sub(previous.began.Round(0))
	return next.epoch != "" && next.epoch == previous.epoch && gap >= 0 && gap <= 2*surveyInterval
}

// lock serializes surveys, and guards the fields that they use.
func (t *Tracker) lock(ctx context.Context) (unlock func(), err error) {
	select {
	case t.surveying <- struct{}{}:
		return func() { <-t.surveying }, nil
	case <-ctx.Done():
		return nil, bus.E(bus.Unavailable, "the nodes are still listing their connections: %w", ctx.Err())
	}
}

// currentSurvey returns the last survey if it is fresh, and otherwise makes a new one.
func (t *Tracker) currentSurvey(ctx context.Context) (*survey, error) {
	if level := t.cfg.View.Level(); level < stream.Level8 {
		return nil, bus.E(bus.Conflict, "presence needs a cluster of level %d (the storage format "+
			"version), but this one is at level %d", stream.Level8, level).
			WithHint("unibusctl cluster rollout finish")
	}
	unlock, err := t.lock(ctx)
	if err != nil {
		return nil, err
	}
	defer unlock()
	if t.last.isFresh(t.cfg.Now()) {
		return t.last, nil
	}
	ctx = context.WithoutCancel(ctx) // others share the result, so a caller who leaves must not make nodes seem silent
	if err := t.refreshNodes(ctx); err != nil {
		return nil, err
	}
	s := t.queryNodes(ctx, nil)
	t.record(s)
	return s, nil
}

// record enters a survey of all users into the ledger. The caller holds the survey lock.
func (t *Tracker) record(s *survey) {
	previous := t.last
	t.last = s
	for nkey := range s.connected {
		t.ledger.see(nkey, s.ended)
	}
	switch {
	case isContinuous(previous, s):
		for nkey := range previous.connected {
			if !t.ledger.lastSeen(nkey).After(previous.ended) { // the event of the disconnect is late or lost
				t.ledger.see(nkey, s.ended)
			}
		}
		t.ledger.observe(previous.began, s.began)
	case s.epoch != "" && t.ledger.firstObserved().IsZero():
		t.ledger.observe(s.began, s.began)
	}
}

// refreshNodes updates the names of the nodes. During an election it keeps the former ones. The caller holds the survey
// lock.
func (t *Tracker) refreshNodes(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, surveyTimeout)
	defer cancel()
	nodes, err := t.cfg.View.Nodes(ctx)
	switch {
	case err == nil:
		t.nodes = nodes
	case t.nodes == nil:
		return err
	}
	return nil
}

// queryNodes lists the connections and publish streams of one user, or of all if user is nil, and merges the ledgers of the
// other nodes. The caller holds the survey lock.
func (t *Tracker) queryNodes(ctx context.Context, user *bus.UserKey) *survey {
	ctx, cancel := context.WithTimeout(ctx, surveyTimeout)
	defer cancel()
	s := &survey{began: t.cfg.Now(), connected: map[string]bool{}}
	nkey := ""
	if user != nil {
		nkey = user.NKey()
	}
	var (
		running              sync.WaitGroup
		lists                sys.ConnectionLists
		streams              []bus.ConnectionInfo
		noRecorder, noLedger []string
	)
	running.Go(func() { lists = sys.List(ctx, t.cfg.Conn, t.nodes, nkey, t.cfg.Now) })
	running.Go(func() { streams, noRecorder = line.QueryRecorders(ctx, t.cfg.Conn, t.nodes, line.Query{User: user}) })
	running.Go(func() { noLedger = t.fetchLedgers(ctx, t.nodes) })
	running.Wait()

	if user == nil {
		s.connections = t.countConnections(lists)
	}
	var servers []string
	for id, list := range lists.Whole {
		servers = append(servers, id)
		for _, c := range list.Rows {
			s.connected[string(c.User)] = true
			if token, ok := tokenOf(c); ok {
				s.connected[token] = true
			}
		}
	}
	for _, c := range streams {
		s.connected[c.SignPub.NKey()] = true
	}
	s.silent = slices.Compact(slices.Sorted(slices.Values(slices.Concat(lists.Missing, noRecorder, noLedger))))
	if len(s.silent) == 0 {
		s.epoch = t.currentEpoch(servers)
	}
	s.ended = t.cfg.Now()
	return s
}

// countConnections returns roughly how many connections the servers had to go through for lists of all users. A list that has
// not arrived in time was no cheaper, so then the last count stands, with the events since.
func (t *Tracker) countConnections(lists sys.ConnectionLists) (n int64) {
	for _, list := range lists.Whole {
		n += int64(len(list.Rows))
	}
	if len(lists.Missing) > 0 {
		n = max(n, t.connections.Load())
	}
	t.connections.Store(n)
	return n
}

// currentEpoch returns a text that changes when a server or service restarts, or when this node loses its lease or events.
// servers are the IDs of the running servers. It returns "" while users cannot log in.
func (t *Tracker) currentEpoch(servers []string) string {
	_, held := t.cfg.View.Lease()
	parts := slices.Clone(servers)
	hasAuth := false
	for _, h := range t.cfg.View.Holders() {
		if h.OnNode() {
			parts = append(parts, h.Boot)
			hasAuth = hasAuth || h.Service == "authcallout"
		}
	}
	dropped, err := t.events.Dropped()
	if appEvents := t.appEvents.Load(); appEvents != nil && err == nil {
		var more int
		more, err = appEvents.Dropped()
		dropped += more
	}
	if !held || !hasAuth || err != nil {
		return ""
	}
	slices.Sort(parts)
	return fmt.Sprintf("%s %d %d %d", strings.Join(parts, " "), t.leaseLosses.Load(), t.cfg.Conn.Stats().Reconnects, dropped)
}
