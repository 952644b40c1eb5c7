package connevents

import (
	"context"
	"encoding/json"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/lease"
	"unibus.internal/bus/stream"
	"unibus.internal/bus/sys"
	"unibus.internal/internal/connreport"
)

// A node asks the others for their events on requestPrefix, and gets them on responsePrefix. Its name follows both. They have the
// form unibus.ask.*.*, which every release's accounts.conf allows.
const (
	requestPrefix  = "unibus.ask.conn-events."
	responsePrefix = "unibus.ask.conn-history."
)

const (
	// eventsPerPage keeps a page well below the largest message.
	eventsPerPage = 250
	// maxSharedEvents bounds what a node sends to another: the newest ones.
	maxSharedEvents = 5000
	// maxClientName bounds the name that a client has chosen, in bytes.
	maxClientName = 64
	// shareDelay is how long after an outage a node tells the others what only it has seen. By then it has routes to all of them.
	shareDelay = 5 * time.Second
)

// page is one part of a node's response.
type page struct {
	Events     []event   `json:"events"`
	KnownSince time.Time `json:"known_since"`
}

// Config configures a Tracker.
type Config struct {
	Conn *nats.Conn // in account CTRL
	View *lease.View
	Node string
	Now  func() time.Time
}

// Tracker is one node's knowledge of refusals and disconnects. It is safe for concurrent use.
type Tracker struct {
	cfg    Config
	state  func() access.State
	ledger *ledger
	kicks  *kickMatcher
}

// New subscribes to the reports of the auth services and to the other nodes. The subscriptions end with cfg.Conn. The caller must
// pass the servers' events to HandleServerEvent.
func New(cfg Config) (*Tracker, error) {
	t := &Tracker{cfg: cfg, state: cfg.View.State, ledger: newLedger(cfg.Now()), kicks: newKickMatcher()}
	for subject, handle := range map[string]nats.MsgHandler{
		connreport.Subject: t.handleReport, requestPrefix + "*": t.handleRequest, responsePrefix + cfg.Node: t.handlePage,
	} {
		if _, err := cfg.Conn.Subscribe(subject, handle); err != nil {
			return nil, bus.E(bus.Unavailable, "cannot subscribe to %s: %w", subject, err)
		}
	}
	return t, nil
}

// Run completes the disconnects of kicked connections, and catches up after each outage, until ctx ends.
func (t *Tracker) Run(ctx context.Context) {
	isCaughtUp := false
	var shareAt time.Time
	reconnects := uint64(0)
	for stream.Pause(ctx, connreport.Interval) == nil {
		for _, e := range t.kicks.takeSettled(t.cfg.Now()) {
			t.ledger.add(e)
		}
		_, held := t.cfg.View.Lease()
		if n := t.cfg.Conn.Stats().Reconnects; !held || n != reconnects {
			reconnects = n
			isCaughtUp = false
		}
		if held && !isCaughtUp { // with a lease, this node reaches another one
			isCaughtUp = t.cfg.Conn.Publish(requestPrefix+t.cfg.Node, nil) == nil
			shareAt = t.cfg.Now().Add(shareDelay)
		}
		if held && !shareAt.IsZero() && t.cfg.Now().After(shareAt) {
			shareAt = time.Time{}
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

func (t *Tracker) sendEvents(node string) {
	if node == t.cfg.Node {
		return
	}
	events, knownSince := t.ledger.find(t.cfg.Now(), func(event) bool { return true })
	slices.SortStableFunc(events, func(a, b event) int { return count(isRoutine(a)) - count(isRoutine(b)) })
	pages := slices.Collect(slices.Chunk(events[:min(len(events), maxSharedEvents)], eventsPerPage))
	for _, part := range append(pages, nil) { // an empty page, too, tells since when nothing has happened
		if body, err := json.Marshal(page{part, knownSince}); err == nil {
			_ = t.cfg.Conn.Publish(responsePrefix+node, body)
		}
	}
}

func (t *Tracker) handlePage(m *nats.Msg) {
	var p page
	if json.Unmarshal(m.Data, &p) == nil {
		t.ledger.merge(p.Events, p.KnownSince)
	}
}

func (t *Tracker) handleReport(m *nats.Msg) {
	var batch connreport.Batch
	if json.Unmarshal(m.Data, &batch) != nil {
		return
	}
	now := t.cfg.Now()
	for _, c := range batch.Closings {
		t.kicks.noteClosing(c, now)
	}
	for _, r := range batch.Refusals {
		t.ledger.add(event{
			Kind: bus.Refusal, Login: r.Login, Detail: r.Detail, Node: r.Node, Address: r.Address, Client: r.Client,
			Count: r.Count, Last: r.At,
		})
	}
}

// HandleServerEvent records that a connection has opened or closed. m is the server's message, from which e was read.
func (t *Tracker) HandleServerEvent(m *nats.Msg, e sys.Event) {
	key, err := bus.ParseUserKey(string(e.User))
	if _, _, isUser := t.state().User(key); err != nil || !isUser { // a service, or a backup
		return
	}
	now := t.cfg.Now()
	account, _ := bus.AppAccountOf(string(e.Account))
	if strings.HasSuffix(m.Subject, ".CONNECT") {
		t.ledger.noteLogin(string(e.User), account, now)
		return
	}
	reason := disconnectReason(readReason(m.Data))
	if !strings.HasSuffix(m.Subject, ".DISCONNECT") || reason == "" {
		return
	}
	login := access.ReadSession(e.Tags, e.Start, false).Login
	if reason == reasonExpired {
		reason = t.findExpiry(key, login, now)
	}
	client := bus.RedactSecrets(string(e.Name))
	closed := event{
		Kind: bus.Disconnect, Node: string(e.Node), Address: string(e.Host), Count: 1, Last: now,
		Client: strings.Clone(bus.Truncate(client, maxClientName)), // a substring would keep the whole long text in memory
		Login:  connreport.Login{User: string(e.User), Account: account, Token: strings.Clone(login.Token), Reason: reason},
	}
	if isOfLink(t.state(), closed) {
		closed.LinkStart = e.Start
	}
	if reason == reasonKicked {
		t.kicks.noteKicked(connID{string(e.Server), e.CID}, closed)
		return
	}
	t.ledger.add(closed)
}

// findExpiry returns what has expired together with a session. The server may end it a moment before the records do.
func (t *Tracker) findExpiry(key bus.UserKey, login access.Login, now time.Time) (reason string) {
	a, _ := t.cfg.View.Access(key)
	if a == nil {
		return reasonExpired
	}
	soon := now.Add(stream.ClockTolerance)
	if ok, reason := a.Admitted(soon); !ok {
		return reason
	}
	if part, reason := a.ForLogin(login, soon); part == nil {
		return reason
	}
	return reasonExpired
}

func readReason(disconnectEvent []byte) (reason string) {
	sys.ForEachMember(disconnectEvent, func(key, value []byte) {
		if string(key) == "reason" {
			reason = string(sys.DecodeString(value))
		}
	})
	return reason
}
