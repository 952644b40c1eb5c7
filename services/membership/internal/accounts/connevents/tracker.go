package connevents

import (
	"context"
	"encoding/json"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/internal/account/connreport"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/internal/tick"
	"unibus.internal/services/membership/internal/accounts/violations"
)

// A node requests its peers' events on requestPrefix, and receives them on responsePrefix. Its name follows either
// prefix. The subjects have the form unibus.ask.*.*, which accounts.conf allows.
const (
	requestPrefix  = "unibus.ask.conn-events."
	responsePrefix = "unibus.ask.conn-history."
)

const (
	// eventsPerPage keeps a page well below the largest message.
	eventsPerPage = 250
	// maxSharedEvents limits how many events a node sends to a peer. It prefers those that aren't routine, and then the
	// newest.
	maxSharedEvents = 5000
	// maxClientName bounds the name that a client has chosen, in bytes.
	maxClientName = 64
	// shareDelay is how long after an outage a node sends its peers the events that only it has seen. By then it has
	// routes to all of them.
	shareDelay = 5 * time.Second
)

// page is one part of a node's response.
type page struct {
	Events     []event   `json:"events"`
	KnownSince time.Time `json:"known_since"`

	// Violations has its own field, so that an older node doesn't take them for disconnects.
	Violations []event `json:"violations,omitempty"`
}

func newPage(events []event, knownSince time.Time) page {
	p := page{KnownSince: knownSince}
	for _, e := range events {
		if e.Kind == bus.Violation {
			p.Violations = append(p.Violations, e)
		} else {
			p.Events = append(p.Events, e)
		}
	}
	return p
}

// Config configures a Tracker.
type Config struct {
	Conn    *nats.Conn // in account CTRL
	View    *lease.View
	Node    string
	Monitor *sys.Monitor // of this node's server
	Now     func() time.Time
}

// Tracker records rejected logins, disconnects and permission violations on one node. It is safe for concurrent use.
type Tracker struct {
	cfg    Config
	state  func() access.State
	events *eventLog
	kicks  *kickMatcher

	reporters reporters
}

// New returns a Tracker that is subscribed to the auth services' reports and to the other nodes. The subscriptions last
// until cfg.Conn closes. The caller must pass the servers' events to HandleServerEvent.
func New(cfg Config) (*Tracker, error) {
	t := &Tracker{cfg: cfg, state: cfg.View.State, events: newEventLog(cfg.Now()), kicks: newKickMatcher()}
	for subject, handle := range map[string]nats.MsgHandler{
		connreport.Subject: t.handleReport, requestPrefix + "*": t.handleRequest, responsePrefix + cfg.Node: t.handlePage,
		violations.Subject: t.handleViolations,
	} {
		if _, err := cfg.Conn.Subscribe(subject, handle); err != nil {
			return nil, bus.E(bus.Unavailable, "cannot subscribe to %s: %w", subject, err)
		}
	}
	return t, nil
}

// Run does the Tracker's background work until ctx is canceled. It has two jobs:
//   - It records each connection that was closed by force (kicked), once the auth service's reason for that is known.
//   - At startup and after each outage, it exchanges events with the other nodes, because either side may have missed
//     some.
func (t *Tracker) Run(ctx context.Context) {
	hasRequestedEvents := false // since the last outage
	var sendOursAt time.Time    // zero if nothing is to be sent
	knownReconnects := uint64(0)

	for tick.Pause(ctx, connreport.Interval) == nil {
		for _, e := range t.kicks.takeResolved(t.cfg.Now()) {
			t.events.add(e)
		}

		// Detect an outage: this node has no lease (a recent confirmation from a quorum), or its connection has broken.
		_, hasLease := t.cfg.View.Lease()
		if n := t.cfg.Conn.Stats().Reconnects; !hasLease || n != knownReconnects {
			knownReconnects = n
			hasRequestedEvents = false
		}

		// With a lease, the outage is over. Request the peers' events now. If publishing fails, the next round tries
		// again.
		if hasLease && !hasRequestedEvents {
			hasRequestedEvents = t.cfg.Conn.Publish(requestPrefix+t.cfg.Node, nil) == nil
			sendOursAt = t.cfg.Now().Add(shareDelay)
		}

		// Send our own events a little later. A lease needs only one peer, and by then this node has routes to all of
		// them.
		if hasLease && !sendOursAt.IsZero() && t.cfg.Now().After(sendOursAt) {
			sendOursAt = time.Time{}
			t.sendEventsToAll()
		}
	}
}

func (t *Tracker) sendEventsToAll() {
	for _, h := range t.cfg.View.Holders() {
		if h.Service == "membership" {
			t.sendEvents(h.Node)
		}
	}
}

func (t *Tracker) handleRequest(m *nats.Msg) {
	t.sendEvents(strings.TrimPrefix(m.Subject, requestPrefix))
}

// sendEvents sends up to maxSharedEvents of the recorded events to another node, in pages, on a best-effort basis.
func (t *Tracker) sendEvents(node string) {
	if node == t.cfg.Node {
		return
	}

	// Put routine disconnects last, so that they are the ones cut off. knownSince is the time from which this node
	// knows events.
	events, knownSince := t.events.find(t.cfg.Now(), func(event) bool { return true })
	slices.SortStableFunc(events, func(a, b event) int { return boolToInt(isRoutine(a)) - boolToInt(isRoutine(b)) })
	pages := slices.Collect(slices.Chunk(events[:min(len(events), maxSharedEvents)], eventsPerPage))

	// Always end with an empty page, so that the node gets knownSince even if there are no events.
	for _, part := range append(pages, nil) {
		if body, err := json.Marshal(newPage(part, knownSince)); err == nil {
			_ = t.cfg.Conn.Publish(responsePrefix+node, body)
		}
	}
}

func (t *Tracker) handlePage(m *nats.Msg) {
	var p page
	if json.Unmarshal(m.Data, &p) == nil {
		t.events.merge(append(p.Events, p.Violations...), p.KnownSince)
	}
}

// handleReport records a batch from an auth service: its reasons for closing connections, and the logins it has
// rejected.
func (t *Tracker) handleReport(m *nats.Msg) {
	var batch connreport.Batch
	if json.Unmarshal(m.Data, &batch) != nil {
		return
	}

	now := t.cfg.Now()
	for _, c := range batch.Closings {
		t.kicks.addReason(c, now)
	}
	for _, r := range batch.Refusals {
		t.events.add(event{
			Kind: bus.Refusal, Login: r.Login, Detail: r.Detail, Node: r.Node, Address: r.Address, Client: r.Client,
			Count: r.Count, Last: r.At,
		})
	}
}

// HandleServerEvent records that a user's connection has opened or closed. e is the event parsed from the server's
// message m.
func (t *Tracker) HandleServerEvent(m *nats.Msg, e sys.Event) {
	key, err := bus.ParseUserKey(string(e.User))
	_, _, isUser := t.state().User(key)
	if err != nil || !isUser { // ignore services and backups
		return
	}

	now := t.cfg.Now()
	account, _ := bus.AppAccountOf(string(e.Account))
	if strings.HasSuffix(m.Subject, ".CONNECT") {
		t.events.recordLogin(string(e.User), account, now)
		return
	}

	// Translate the server's text into a reason code. Disconnects that have no code aren't recorded.
	reason := disconnectReason(readReason(m.Data))
	if !strings.HasSuffix(m.Subject, ".DISCONNECT") || reason == "" {
		return
	}
	login := access.ReadSession(e.Tags, e.Start, false /* isSuspended */).Login
	if reason == reasonExpired {
		reason = t.expiryReason(key, login, now)
	}

	client := bus.RedactSecrets(string(e.Name))
	closed := event{
		Kind: bus.Disconnect, Node: string(e.Node), Address: string(e.Host), Count: 1, Last: now,
		Client: strings.Clone(bus.Truncate(client, maxClientName)), // a substring would keep the whole long text in memory
		User:   string(e.User), Account: account, Token: strings.Clone(login.Token), Reason: reason,
	}
	if isLeafEvent(t.state(), closed) {
		closed.LinkStart = e.Start // when the leaf node connection began
	}

	rights, isPrivate := privateInboxRights(t.state(), key, account)
	if isPrivate && reason == "client_closed" && readTraffic(m.Data, now.Sub(e.Start)).lacksReplies(rights) {
		closed.Reason = bus.NoRepliesReason
		closed.Detail = rights.Inbox
	}

	// The server doesn't say why it kicked a client, so wait for the auth service's report.
	if reason == reasonKicked {
		t.kicks.addKick(connID{string(e.Server), e.CID}, closed)
		return
	}
	t.events.add(closed)
}

// expiryReason returns a more specific reason for an expired session, if the user or the credential in login expired
// along with it. Otherwise it returns reasonExpired.
func (t *Tracker) expiryReason(key bus.UserKey, login access.Login, now time.Time) (reason string) {
	userAccess, _ := t.cfg.View.Access(key)
	if userAccess == nil {
		return reasonExpired
	}

	// Look slightly ahead, because the server may close the session a moment before the access expires here.
	checkAt := now.Add(stream.ClockTolerance)
	if ok, reason := userAccess.Admitted(checkAt); !ok {
		return reason
	}
	if loginAccess, reason := userAccess.ForLogin(login, checkAt); loginAccess == nil {
		return reason
	}
	return reasonExpired
}

// readReason returns the "reason" field of a server's disconnect event.
func readReason(disconnectEvent []byte) (reason string) {
	sys.ForEachMember(disconnectEvent, func(key, value []byte) {
		if string(key) == "reason" {
			reason = string(sys.DecodeString(value))
		}
	})
	return reason
}
