package presence

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/line"
	"unibus.internal/internal/natsd/sys"
)

const (
	// surveyInterval is the time between two surveys if nobody requests one. It is also the most by which a last-seen time
	// is too early after a server has crashed.
	surveyInterval = 5 * time.Minute
	// surveyTimeout is how long a survey waits for the nodes. A dead node delays it by this much.
	surveyTimeout = 2 * time.Second
)

// survey is a snapshot of who is connected, collected from all nodes. It is immutable.
type survey struct {
	began, ended time.Time
	connected    map[string]bool // by nkey, and by login token: see tokenPrefix
	unresponsive []string        // nodes whose server or membership service didn't respond
	connections  int64           // see updateConnectionCount
	// continuityID changes whenever a user may have been missed or was unable to connect. It is empty if that is the
	// case now.
	continuityID string
}

// isFresh reports whether s is recent enough to be reused. Every room owner can request a survey, and its cost grows
// with the number of connections. So it is reused for one second, plus a millisecond per connection.
func (s *survey) isFresh(now time.Time) bool {
	age := now.Sub(s.ended)
	return age >= 0 && age < time.Second+time.Duration(max(s.connections, int64(len(s.connected))))*time.Millisecond
}

// isContinuous reports whether no user can have been missed between two surveys. A long gap means that this process was
// frozen, or that its clock was set.
func isContinuous(previous, next *survey) bool {
	gap := next.began.Round(0).Sub(previous.began.Round(0)) // Round(0) selects the wall clock, which the ledger uses
	return next.continuityID != "" && next.continuityID == previous.continuityID && gap >= 0 && gap <= 2*surveyInterval
}

// lockSurvey acquires the survey lock, which serializes surveys and guards the fields that they use. It fails if ctx is
// canceled first.
func (t *Tracker) lockSurvey(ctx context.Context) (unlock func(), err error) {
	select {
	case t.surveying <- struct{}{}:
		return func() { <-t.surveying }, nil
	case <-ctx.Done():
		return nil, bus.E(bus.Unavailable, "the nodes are still listing their connections: %w", ctx.Err())
	}
}

// currentSurvey returns a snapshot of who is connected to the cluster. It reuses the last survey if that is fresh.
// Otherwise it queries all nodes, and updates the last-seen times in the ledger.
func (t *Tracker) currentSurvey(ctx context.Context) (*survey, error) {
	unlock, err := t.lockSurvey(ctx)
	if err != nil {
		return nil, err
	}
	defer unlock()

	if t.last.isFresh(t.cfg.Now()) {
		return t.last, nil
	}

	// Other callers share the result, so a caller who gives up must not make nodes seem unresponsive.
	ctx = context.WithoutCancel(ctx)
	if err := t.refreshNodes(ctx); err != nil {
		return nil, err
	}
	s := t.queryNodes(ctx, nil)
	t.recordSurvey(s)
	return s, nil
}

// recordSurvey updates the ledger, our record of when each user was last seen, from s, a survey of all connected users.
// The caller must hold the survey lock.
//
// The ledger also has "observed" periods, in which any connection would have been noticed. Only those count when we
// measure how long a user has been absent. Otherwise a week-long outage would make everybody look absent for a week.
func (t *Tracker) recordSurvey(s *survey) {
	previous := t.last
	t.last = s
	for nkey := range s.connected {
		t.ledger.markSeen(nkey, s.ended)
	}

	switch {
	case isContinuous(previous, s): // nobody can have been missed since the previous survey, so that time was observed
		// A user who was connected at the previous survey should have been seen since, at least by a disconnect event.
		// If that event is late or lost, assume that they stayed until now.
		for nkey := range previous.connected {
			if !t.ledger.lastSeen(nkey).After(previous.ended) {
				t.ledger.markSeen(nkey, s.ended)
			}
		}
		t.ledger.addObservedPeriod(previous.began, s.began)
	// Nothing has been observed yet, and s is complete (an incomplete survey has no continuityID). Add an empty period,
	// just to mark when observation began.
	case s.continuityID != "" && t.ledger.firstObserved().IsZero():
		t.ledger.addObservedPeriod(s.began, s.began)
	}
}

// refreshNodes updates t.nodes, the names of the cluster's nodes. If they can't be read, as during an election, it
// keeps the previous names, and fails only if there are none. The caller must hold the survey lock.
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

// queryNodes surveys the NATS connections and direct publish streams of one user, or of all users if user is nil. It
// also merges the other nodes' presence records into the ledger. The caller must hold the survey lock.
func (t *Tracker) queryNodes(ctx context.Context, user *bus.UserKey) *survey {
	ctx, cancel := context.WithTimeout(ctx, surveyTimeout)
	defer cancel()

	s := &survey{began: t.cfg.Now(), connected: map[string]bool{}}
	nkey := ""
	if user != nil {
		nkey = user.NKey()
	}

	var (
		running                          sync.WaitGroup
		lists                            sys.ConnectionLists
		publishStreams                   []bus.ConnectionInfo
		missingRecorders, missingLedgers []string
	)
	running.Go(func() { lists = sys.List(ctx, t.cfg.Conn, t.nodes, nkey, t.cfg.Now) })
	running.Go(func() {
		publishStreams, missingRecorders = line.QueryRecorders(ctx, t.cfg.Conn, t.nodes, line.Query{User: user})
	})
	running.Go(func() { missingLedgers = t.fetchLedgers(ctx, t.nodes) })
	running.Wait()

	if user == nil {
		s.connections = t.updateConnectionCount(lists)
	}

	var serverIDs []string
	for id, list := range lists.Whole { // the servers that sent a complete list
		serverIDs = append(serverIDs, id)
		for _, c := range list.Rows {
			s.connected[string(c.User)] = true

			// Login tokens are tracked like users, under a name of their own.
			if token, ok := tokenOf(c); ok {
				s.connected[token] = true
			}
		}
	}
	for _, c := range publishStreams {
		s.connected[c.SignPub.NKey()] = true
	}

	s.unresponsive = slices.Compact(slices.Sorted(slices.Values(slices.Concat(lists.Missing, missingRecorders, missingLedgers))))
	if len(s.unresponsive) == 0 {
		s.continuityID = t.currentContinuityID(serverIDs)
	}
	s.ended = t.cfg.Now()
	return s
}

// updateConnectionCount sets t.connections to the number of connections in the cluster, and returns it. lists are the
// servers' responses to a survey. The number measures what a survey costs the servers: the higher it is, the less often
// surveys run.
func (t *Tracker) updateConnectionCount(lists sys.ConnectionLists) (n int64) {
	for _, list := range lists.Whole { // the lists that arrived completely
		n += int64(len(list.Rows))
	}

	// If a server's list is missing, n is too low, although that server may have done all the work. So don't go below
	// the previous number, which connect and disconnect events keep up to date.
	if len(lists.Missing) > 0 {
		n = max(n, t.connections.Load())
	}
	t.connections.Store(n)
	return n
}

// currentContinuityID returns a string that changes whenever a connection may have been missed or prevented: when a
// server or service restarts, or when this node loses its lease, reconnects or drops events. serverIDs lists the
// running servers. It returns "" while users cannot log in.
func (t *Tracker) currentContinuityID(serverIDs []string) string {
	_, hasLease := t.cfg.View.Lease()
	processIDs := slices.Clone(serverIDs)
	hasAuthService := false
	for _, holder := range t.cfg.View.Holders() {
		if holder.OnNode() { // an auth or membership service
			processIDs = append(processIDs, holder.Boot)
			hasAuthService = hasAuthService || holder.Service == "authcallout"
		}
	}

	dropped, err := t.events.Dropped()
	if appEvents := t.appEvents.Load(); appEvents != nil && err == nil {
		var appDropped int
		appDropped, err = appEvents.Dropped()
		dropped += appDropped
	}

	if !hasLease || !hasAuthService || err != nil {
		return ""
	}
	slices.Sort(processIDs)
	return fmt.Sprintf("%s %d %d %d", strings.Join(processIDs, " "), t.leaseLosses.Load(), t.cfg.Conn.Stats().Reconnects, dropped)
}
