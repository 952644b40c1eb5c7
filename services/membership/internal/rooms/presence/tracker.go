package presence

import (
	"context"
	"crypto/rand"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/internal/tick"
)

// eventsSubject carries the connect and disconnect events of all servers.
const eventsSubject = "$SYS.ACCOUNT." + sys.UserAccount + ".*"

// minRetryInterval is the first wait after a survey that failed or was incomplete. The wait doubles up to
// surveyInterval, because a node may be down for days.
const minRetryInterval = 2 * time.Second

// waitPerConnection sets the minimum time between two periodic surveys: 200 s with 10,000 connections.
const waitPerConnection = 20 * time.Millisecond

// Config configures a Tracker.
type Config struct {
	Conn     *nats.Conn // in account CTRL
	View     *lease.View
	Node     string
	StateDir string // if empty, only the other nodes know the history after a restart
	Log      *slog.Logger
	Now      func() time.Time

	OnEvent func(*nats.Msg, sys.Event) // called with each server event about a connection; may be nil
}

// Tracker is one node's knowledge of the presence of users. It is safe for concurrent use.
type Tracker struct {
	cfg         Config
	processID   string // random; see cursor.Boot
	ledger      ledger
	events      *nats.Subscription
	appEvents   atomic.Pointer[nats.Subscription] // nil before the first lease
	leaseLosses atomic.Uint64
	eventCount  atomic.Uint64
	connections atomic.Int64 // an estimate: see updateConnectionCount

	surveying chan struct{} // the survey lock, which guards the following fields
	last      *survey
	nodes     []string
	cursors   map[string]cursor // by node
}

// New returns a Tracker with the records saved in cfg.StateDir. It subscribes to connection events and to the other
// nodes' requests for its records. The subscriptions end when cfg.Conn is closed.
func New(cfg Config) (*Tracker, error) {
	t := &Tracker{cfg: cfg, processID: rand.Text(), surveying: make(chan struct{}, 1), last: &survey{}, cursors: map[string]cursor{}}
	if cfg.StateDir != "" {
		if err := t.ledger.load(cfg.StateDir); err != nil {
			cfg.Log.Warn("cannot read the saved presence; asking the other nodes", "err", err)
		}
	}

	var err error
	if t.events, err = cfg.Conn.Subscribe(eventsSubject, t.handleEvent); err != nil {
		return nil, err
	}
	if _, err = cfg.Conn.Subscribe(requestPrefix+"*", t.handleLedgerRequest); err != nil {
		return nil, err
	}
	return t, nil
}

// handleEvent processes a server's event about a connection. It updates the estimated number of connections, and marks
// the user and any login token as seen.
func (t *Tracker) handleEvent(m *nats.Msg) {
	e, ok := sys.ParseEvent(m.Data)
	if !ok || len(e.User) == 0 {
		return
	}

	switch {
	case strings.HasSuffix(m.Subject, ".CONNECT"):
		t.connections.Add(1)
	case strings.HasSuffix(m.Subject, ".DISCONNECT"):
		t.connections.Add(-1)
	}
	if t.cfg.OnEvent != nil {
		t.cfg.OnEvent(m, e)
	}

	// The ledger records when each user and each token was last seen.
	t.ledger.markSeen(string(e.User), t.cfg.Now())
	if token, ok := tokenOf(e.Connection); ok {
		t.ledger.markSeen(token, t.cfg.Now())
	}
	t.eventCount.Add(1) // last, so that whoever sees the new Revision also sees the ledger's times
}

// Revision returns a mark that changes when a server reports a connection or its end, and when this node may have missed
// such a report. t may be nil.
func (t *Tracker) Revision() string {
	if t == nil || t.appEvents.Load() == nil {
		return ""
	}
	return fmt.Sprintf("%s.%d.%d", t.processID, t.leaseLosses.Load(), t.eventCount.Load())
}

// watchApps subscribes to the connection events of application accounts. It first waits for the View's lease.
func (t *Tracker) watchApps(ctx context.Context) {
	if t.cfg.View.WaitLease(ctx) != nil {
		return
	}

	sub, err := t.cfg.Conn.Subscribe(sys.AppEventsSubject, t.handleEvent)
	if err != nil {
		t.cfg.Log.Warn("this node does not see who connects to application accounts", "err", err)
		return
	}
	t.appEvents.Store(sub)
}

// HandleRequest records an authenticated API request of a user. t may be nil.
func (t *Tracker) HandleRequest(user bus.UserKey) {
	if t != nil {
		t.ledger.markSeen(user.NKey(), t.cfg.Now())
	}
}

// HandleLease must be called when the View gains or loses its lease. Without a quorum nobody can connect.
func (t *Tracker) HandleLease(held bool) {
	if !held {
		t.leaseLosses.Add(1)
	}
}

// Run periodically surveys who is connected, and saves the ledger of when each user was last seen, until ctx is
// canceled. It also watches the connection events of application accounts.
func (t *Tracker) Run(ctx context.Context) {
	defer t.save()
	var watching sync.WaitGroup
	defer watching.Wait()
	watching.Go(func() { t.watchApps(ctx) })

	// A survey's continuityID changes whenever a connection may have been missed, for example after a restart. It is
	// empty while that is the case.
	retryDelay, lastContinuityID := minRetryInterval, ""
	for t.cfg.View.WaitLease(ctx) == nil {
		s, err := t.currentSurvey(ctx)
		wait := surveyInterval
		switch {
		case err != nil || s.continuityID == "": // failed or incomplete
			wait = retryDelay
			retryDelay = min(2*retryDelay, surveyInterval)
		case s.continuityID != lastContinuityID:
			// Something has restarted, and more restarts tend to follow. A restart means that the time since the
			// previous survey doesn't count as observed, so survey again soon to lose less of it.
			wait = surveyInterval / 10
			retryDelay = minRetryInterval
			lastContinuityID = s.continuityID
		}

		t.save()
		if t.waitForSurvey(ctx, wait) != nil {
			return
		}
	}
}

// waitForSurvey pauses before the next survey of all connections. It waits for at least the given totalWait. Surveys
// are expensive, so it waits longer if there are many connections: waitPerConnection (20 ms) for each, up to
// surveyInterval in all. For example, with 3000 connections, a wait of 10 s becomes 60 s.
//
// Clients that connect during the wait extend it further. That keeps failed surveys from being repeated just when the
// servers are busy with reconnecting clients.
func (t *Tracker) waitForSurvey(ctx context.Context, totalWait time.Duration) error {
	for waited := time.Duration(0); waited < totalWait; {
		if err := tick.Pause(ctx, totalWait-waited); err != nil {
			return err
		}
		waited = totalWait

		// Work out the total that the current number of connections calls for. If we have already waited that long, the
		// loop ends.
		totalWait = min(time.Duration(t.connections.Load())*waitPerConnection, surveyInterval)
	}
	return nil
}

// save writes the ledger to the state directory, if there is one.
func (t *Tracker) save() {
	if t.cfg.StateDir == "" {
		return
	}
	if err := t.ledger.save(t.cfg.StateDir); err != nil {
		t.cfg.Log.Warn("this node cannot save when users were last seen", "err", err)
	}
}

// Report returns which members of a room are connected, and when each was last seen. It omits webhooks and revoked
// users. While a node is unresponsive, a member who is not connected to another node has the state bus.PresenceUnknown.
func (t *Tracker) Report(ctx context.Context, state access.State, room bus.RoomID) (bus.RoomPresence, error) {
	s, err := t.currentSurvey(ctx)
	if err != nil {
		return bus.RoomPresence{}, err
	}

	out := bus.RoomPresence{
		Room: room, At: s.ended.UTC().Truncate(time.Millisecond), Since: optionalTime(t.ledger.firstObserved()),
		Silent: append([]string{}, s.unresponsive...), Members: []bus.MemberPresence{},
	}

	for _, m := range state.Members(room) {
		u, _, ok := state.User(m.User)
		if !ok || m.Status != bus.Present || u.Status == bus.Revoked {
			continue
		}
		nkey := m.User.NKey()
		out.Members = append(out.Members, bus.MemberPresence{
			NKey: nkey, Handle: u.Handle, State: s.stateOf(nkey), LastSeen: optionalTime(t.ledger.lastSeen(nkey)),
		})
	}
	return out, nil
}

// stateOf returns whether a user is connected. A user who wasn't found may still be connected to an unresponsive node.
func (s *survey) stateOf(nkey string) bus.PresenceState {
	switch {
	case s.connected[nkey]:
		return bus.PresenceConnected
	case len(s.unresponsive) > 0:
		return bus.PresenceUnknown
	}
	return bus.PresenceOffline
}

func optionalTime(t time.Time) *time.Time {
	if t.IsZero() {
		return nil
	}
	return &t
}

// LastSeen returns roughly when this node last knew of a connection or a request of the user, or zero. It does no I/O.
func (t *Tracker) LastSeen(user bus.UserKey) time.Time { return t.ledger.lastSeen(user.NKey()) }

// IsAbsent reports whether a user is known to have been absent for at least minAbsence: they have no connection now,
// and have had neither a connection nor a signed API request for that long. Only observed time counts, during which the
// user couldn't have connected unnoticed.
//
// While a node is unresponsive, IsAbsent returns false or a bus.Unavailable error. It does no I/O for a user seen
// within minAbsence.
func (t *Tracker) IsAbsent(ctx context.Context, user bus.UserKey, minAbsence time.Duration) (bool, error) {
	state := t.cfg.View.State()
	nkey := user.NKey()
	recordWrittenAt, ok := access.UserStoredAt(state, user)
	if !ok {
		return false, state.UserNotFoundError(user)
	}

	// The absence begins no earlier than the last write of the user's record, because a user who was just created,
	// resumed, renewed or restored could not connect before.
	absentSince := func() time.Time {
		if seen := t.ledger.lastSeen(nkey); seen.After(recordWrittenAt) {
			return seen
		}
		return recordWrittenAt
	}
	if t.cfg.Now().Sub(absentSince()) < minAbsence {
		return false, nil
	}

	// Count only the time since then during which connections were being observed.
	isAbsentIn := func(s *survey) (bool, error) {
		return decideAbsence(s, nkey, t.ledger.observedAfter(absentSince()), minAbsence)
	}
	s, err := t.currentSurvey(ctx)
	if err != nil {
		return false, err
	}
	if absent, err := isAbsentIn(s); !absent {
		return false, err
	}
	// The survey may be a few seconds old, so ask the nodes again about this user.
	unlock, err := t.lockSurvey(ctx)
	if err != nil {
		return false, err
	}
	defer unlock()
	return isAbsentIn(t.queryNodes(ctx, &user))
}

// decideAbsence reports whether a user has been absent for at least minAbsence. s is a survey of the current
// connections. absentFor is the time since the user was last seen, not counting periods in which we might have missed
// them. It returns an error if the survey is inconclusive.
func decideAbsence(s *survey, nkey string, absentFor, minAbsence time.Duration) (bool, error) {
	switch {
	case s.connected[nkey]:
		return false, nil
	case len(s.unresponsive) > 0:
		return false, bus.E(bus.Unavailable, "cannot determine who is connected to %s", strings.Join(s.unresponsive, " and ")).
			WithHint("unibusctl cluster status")
	// A survey has no continuityID if users may have been missed or can't log in. Unresponsive nodes were handled
	// above, which leaves logins. The user may be trying to connect right now.
	case s.continuityID == "":
		return false, bus.E(bus.Unavailable, "cannot tell which users are absent, because users cannot log in at the moment").
			WithHint("unibusctl cluster status")
	}
	return absentFor >= minAbsence && absentFor > 0, nil // even if minAbsence is 0, some absence must have been observed
}
