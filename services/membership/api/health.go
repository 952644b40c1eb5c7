package api

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/lease"
	"unibus.internal/bus/stream"
	"unibus.internal/bus/sys"
)

const (
	probeEvery   = 5 * time.Second
	probeAgain   = 50 * time.Millisecond // first pause after a change; it doubles up to probeSoon while the node may not serve
	probeSoon    = time.Second
	probeStale   = 2*probeEvery + probeTimeout
	probeTimeout = 1500 * time.Millisecond
	postureEvery = 10 * time.Second

	// An election takes up to 9 s, or two rounds if the votes are split, and the
	// next measurement notices it. This value may be long: without a quorum the
	// node loses its lease anyway.
	leaderGrace = 2*lease.Longest + probeEvery + probeTimeout
)

// HealthConfig configures a Health.
type HealthConfig struct {
	Node    string
	Version string
	View    *lease.View
	Conn    *nats.Conn
	Monitor *sys.Monitor                   // of the node's own nats-server
	Roots   func() (*x509.CertPool, error) // CAs that the anonymous probe trusts; called for each probe
	Certs   *Certificates
	Away    func() string // the reason why the node has left service; "": it has not
	Stays   func() string // a fault with which the node still serves; "": none
	Lost    func() string // says that rooms have lost stored messages; "": none
	Damaged func() int    // the number of this node's replicas that are damaged and not repaired; may be nil
	// Measured gets the health of all streams after each measurement.
	Measured func(at time.Time, reports []stream.Health)
	Log      *slog.Logger
	Now      func() time.Time
}

// Health measures whether this node may serve. It is safe for concurrent use.
type Health struct {
	cfg     HealthConfig
	changed chan struct{} // makes Run measure at once

	mu      sync.Mutex
	at      time.Time // time of the last finished measurement
	streams map[string]sighting
	reports []stream.Health
	peered  time.Time // last time at which a stream had a current follower
	posture posture
	// listeners is why the server may have a way in besides the auth callout; "": it has none.
	listeners string
	linked    bool // connected to the node's own nats-server
	draining  bool
	starting  string // the step for which the start waits; "" after the start
}

// sighting is the time at which a stream was last seen with a leader and the
// right definition. During an election it stays unchanged, for leaderGrace at
// most.
type sighting struct {
	at  time.Time
	err error
}

// posture is the result of the security checks of the node's own server.
type posture struct {
	enforce bool // the server refused a connection without credentials, and has no foreign listener
	acl     bool // permissions confine our own connection to account CTRL
	tls     bool
	cluster bool
}

// NewHealth makes a Health. It answers 503 until Run has measured.
func NewHealth(cfg HealthConfig) *Health {
	return &Health{cfg: cfg, changed: make(chan struct{}, 1), streams: map[string]sighting{}, starting: "starting", listeners: listenersUnknown}
}

// Starting sets the step for which the start waits. "" ends the start.
func (h *Health) Starting(what string) {
	h.mu.Lock()
	h.starting = what
	h.mu.Unlock()
	h.measureAgain()
}

func (h *Health) measureAgain() {
	select {
	case h.changed <- struct{}{}:
	default:
	}
}

// Able reports whether the services of this node are started and connected to
// their server. Another node may leave service only if this holds for the rest.
// The lease does not matter here: a faulty node may prevent all others from
// getting one, and then it must leave all the more.
func (h *Health) Able() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.starting == "" && !h.draining && h.linked
}

// Drain makes the node answer 503 while it finishes its requests.
func (h *Health) Drain() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.draining = true
}

// Run measures until ctx ends. After a start, or when the connection to the
// server is back, it measures at short intervals until the node may serve.
func (h *Health) Run(ctx context.Context) {
	go h.followLink(ctx)
	var lastPosture time.Time
	for pause := probeAgain; ; pause = min(max(2*pause, probeAgain), probeSoon) {
		began := h.cfg.Now()
		h.probeStreams(ctx)
		// During the start the buckets may still be missing. Then no auth service
		// answers, and the probe would only wait.
		if started, good := h.proven(); started && (began.Sub(lastPosture) > postureEvery || !good) {
			lastPosture = began
			h.probePosture(ctx)
		}
		if ok, _ := h.Ready(); ok {
			pause = bus.Beat(began, probeEvery)
		}
		select {
		case <-ctx.Done():
			return
		case <-h.changed:
			pause = 0
		case <-time.After(pause - h.cfg.Now().Sub(began)):
		}
	}
}

// proven reports whether the node has started, and has passed all security checks.
func (h *Health) proven() (started, good bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.starting == "", h.posture == posture{true, true, true, true}
}

// followLink keeps the state of the connection to the own server. Asking the
// connection itself can block for seconds while it tries to reach a hanging
// server, and load balancers and scrapes must not wait for that.
func (h *Health) followLink(ctx context.Context) {
	changed := h.cfg.Conn.StatusChanged()
	defer h.cfg.Conn.RemoveStatusListener(changed)
	status := h.cfg.Conn.Status()
	for {
		h.mu.Lock()
		h.linked = status == nats.CONNECTED
		h.mu.Unlock()
		h.measureAgain()
		select {
		case <-ctx.Done():
			return
		case status = <-changed:
		}
	}
}

func (h *Health) probeStreams(ctx context.Context) {
	pctx, cancel := context.WithTimeout(ctx, probeTimeout)
	began := h.cfg.Now()
	started, _ := h.proven() // before that a stream may not be there yet
	nctx, stop := context.WithTimeout(pctx, probeTimeout/3)
	near, _ := h.cfg.Monitor.Streams(nctx, "CTRL") // without an answer all streams are asked
	stop()
	reports := stream.HealthNear(pctx, h.cfg.Conn, near)
	cancel()
	h.cfg.Measured(began, reports)
	now := h.cfg.Now()
	h.mu.Lock()
	defer h.mu.Unlock()
	for i, r := range reports {
		if r.FollowersCurrent > 0 {
			h.peered = now
		}
		s := h.streams[r.Stream]
		switch {
		case r.Err == nil && r.Leader != "":
			s = sighting{at: now}
		case r.Replicas != 0, r.Absent && started: // the stream answered, but its definition is wrong; or it was deleted
			s.err = r.Err
		}
		h.streams[r.Stream] = s
		if r.Replicas == 0 && i < len(h.reports) { // without an answer keep the last known number
			reports[i].Replicas = h.reports[i].Replicas
		}
	}
	h.at, h.reports = now, reports
}

func (h *Health) probePosture(ctx context.Context) {
	var p posture
	if state, err := h.cfg.Conn.TLSConnectionState(); err == nil {
		p.tls = state.Version >= tls.VersionTLS12
	}
	p.cluster = h.cfg.Conn.ConnectedClusterName() != "" && h.peersSeen()
	p.acl = h.confined(ctx)
	bypass := h.probeListeners(ctx)
	p.enforce = h.strangerRefused() && bypass == ""
	h.mu.Lock()
	defer h.mu.Unlock()
	h.posture = p
}

// peersSeen reports whether a stream had a current follower recently. During an
// election no stream reports followers.
func (h *Health) peersSeen() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return !h.peered.IsZero() && h.cfg.Now().Sub(h.peered) < leaderGrace
}

// confined checks that the own server restricts our connection to account CTRL
// with permissions.
func (h *Health) confined(ctx context.Context) bool {
	pctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	m, err := h.cfg.Conn.RequestWithContext(pctx, "$SYS.REQ.USER.INFO", nil)
	if err != nil {
		return false
	}
	var info struct {
		Data struct {
			Account     string `json:"account"`
			Permissions *struct {
				Publish   *struct{ Allow []string } `json:"publish"`
				Subscribe *struct{ Allow []string } `json:"subscribe"`
			} `json:"permissions"`
		} `json:"data"`
	}
	if json.Unmarshal(m.Data, &info) != nil || info.Data.Account != "CTRL" || info.Data.Permissions == nil {
		return false
	}
	p := info.Data.Permissions
	return p.Publish != nil && len(p.Publish.Allow) > 0 && p.Subscribe != nil && len(p.Subscribe.Allow) > 0
}

// strangerRefused connects to the own server without credentials. If the server
// accepts that, the node must leave service at once. A server that does not
// answer admits nobody, so that is no failure.
func (h *Health) strangerRefused() bool {
	nc, err := nats.Connect(h.cfg.Conn.ConnectedUrl(), nats.ClientTLSConfig(nil, h.cfg.Roots), nats.NoReconnect(),
		nats.Timeout(probeTimeout), nats.Name("unibus posture probe"))
	if err == nil {
		nc.Close()
		h.cfg.Log.Error("a connection without credentials was admitted; this node leaves service", "url", nc.ConnectedUrl())
		return false
	}
	return !errors.Is(err, nats.ErrNoServers) // an unreachable server proves nothing
}

// Report is the body of /healthz.
type Report struct {
	Status   string `json:"status"`
	Node     string `json:"node"`
	Enforce  bool   `json:"enforce"`
	ACL      bool   `json:"acl"`
	TLS      bool   `json:"tls"`
	Cluster  bool   `json:"cluster"`
	Store    string `json:"store"`
	Replicas int    `json:"replicas"`
	Version  string `json:"version"`
	Error    string `json:"error"`
	Next     string `json:"next,omitempty"`    // a command, if only one helps
	Damaged  int    `json:"damaged,omitempty"` // replicas of this node that were found damaged, until they are repaired
}

// check is one condition for serving. why is empty if it holds.
type check struct {
	name string
	why  string
}

// Ready reports whether this node may serve now, and else the reason.
func (h *Health) Ready() (bool, string) {
	for _, c := range h.checks() {
		if c.why != "" {
			return false, c.why
		}
	}
	return true, ""
}

func (h *Health) checks() []check {
	now := h.cfg.Now()
	_, lease := h.cfg.View.Lease()
	fault, away := cmp.Or(h.cfg.Stays(), h.cfg.View.Fault()), h.cfg.Away()
	users := h.cfg.View.State().NewestUser()
	h.mu.Lock()
	defer h.mu.Unlock()
	starting := h.starting
	if !h.linked {
		starting = cmp.Or(h.cfg.Certs.strangers(), starting)
	}
	if lost, _ := h.cfg.View.Setback(); lost != "" && starting != "" { // it may be the reason why the start takes so long
		starting = lost
	}
	return []check{
		{"start", starting},
		{"drain", when(h.draining, "draining")},
		{"node", when(away != "", "this node has left service: "+away)},
		{"nats", when(!h.linked, "not connected to the own nats-server")},
		{"lease", when(!lease, "no lease: "+fault)},
		{"buckets", h.bucketFault(now)},
		{"users", h.usersFault(users)},
		{"certificate", h.cfg.Certs.fault(now)},
		{"probe", when(now.Sub(h.at) > probeStale, "the last measurement is too old")},
		{"enforce", when(!h.posture.enforce, cmp.Or(h.listeners, "not proven that strangers are refused"))},
		{"acl", when(!h.posture.acl, "not proven that permissions are enforced")},
		{"tls", when(!h.posture.tls, "the connection to the own nats-server is not TLS")},
		{"cluster", when(!h.posture.cluster, "no other server seen in the cluster")},
	}
}

func when(bad bool, why string) string {
	if bad {
		return why
	}
	return ""
}

// usersFault reports that a repair has made the stream of the users again, and nobody has
// restored them yet. Only a new cluster may serve without users.
func (h *Health) usersFault(users uint64) string {
	for _, r := range h.reports {
		if r.Stream == stream.Name(stream.Users) && r.Remade && users == 0 {
			return "all users are lost: unibusctl --direct restore FILE --merge"
		}
	}
	return ""
}

// WithNext returns the text of an error with its next command, for whom only sees /healthz.
func WithNext(err error) string {
	if e := new(bus.Error); errors.As(err, &e) && e.Hint != "" {
		return err.Error() + ": " + e.Hint
	}
	return err.Error()
}

// bucketFault returns the first fault of a stream. A leader that is missing for
// less than leaderGrace means an election, not a fault.
func (h *Health) bucketFault(now time.Time) string {
	for _, want := range stream.Definitions() {
		s := h.streams[want.Name]
		switch {
		case s.err != nil:
			return WithNext(s.err)
		case s.at.IsZero():
			return fmt.Sprintf("stream %s has not answered yet", want.Name)
		case now.Sub(s.at) > leaderGrace:
			return fmt.Sprintf("stream %s has had no leader for %s", want.Name, now.Sub(s.at).Round(time.Second))
		}
	}
	return ""
}

// warning returns a problem that does not keep the node from serving, or "".
func (h *Health) warning() string {
	if n := h.damaged(); n > 0 { // without their names, because /healthz is public
		return fmt.Sprintf("damage was found in %d of its replicas: unibusctl cluster status", n)
	}
	// Without a lease of its own, the View does not know who else has one.
	if _, held := h.cfg.View.Lease(); held && !slices.ContainsFunc(h.cfg.View.Holders(), func(s lease.Holder) bool {
		return s.Service == "authcallout" && s.Node == h.cfg.Node
	}) {
		return "its auth service holds no lease: systemctl status unibus-authcallout"
	}
	if lost := h.cfg.Lost(); lost != "" {
		return lost
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, r := range h.reports {
		if r.Filled() >= stream.NearLimit {
			return fmt.Sprintf("stream %s is filled to %.0f %%; at 80 %% members can change nothing in it", r.Stream, 100*r.Filled())
		}
	}
	return ""
}

func (h *Health) damaged() int {
	if h.cfg.Damaged == nil {
		return 0
	}
	return h.cfg.Damaged()
}

func (h *Health) report() (Report, bool) {
	damaged := h.damaged()
	ok, why := h.Ready()
	status := "ok"
	switch stays := h.cfg.Stays(); {
	case !ok:
		status = "unavailable"
	case stays != "":
		status, why = "faulty", stays
	default:
		why = h.warning()
	}
	next := ""
	if lost, _ := h.cfg.View.Setback(); lost != "" {
		next = lease.AcceptCommand
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	r := Report{
		Status: status, Node: h.cfg.Node, Enforce: h.posture.enforce, ACL: h.posture.acl, TLS: h.posture.tls,
		Cluster: h.posture.cluster, Store: "kv", Version: h.cfg.Version, Error: why, Next: next, Damaged: damaged,
	}
	for i, s := range h.reports {
		if i == 0 || s.Replicas < r.Replicas {
			r.Replicas = s.Replicas
		}
	}
	return r, ok
}

func (h *Health) serveHealthz(w http.ResponseWriter, _ *http.Request) {
	r, ok := h.report()
	writeJSON(w, statusFor(ok), r)
}

// serveReadyz answers with each condition of /healthz.
func (h *Health) serveReadyz(w http.ResponseWriter, _ *http.Request) {
	parts := map[string]string{}
	ok := true
	for _, c := range h.checks() {
		parts[c.name] = "ok"
		if c.why != "" {
			parts[c.name], ok = c.why, false
		}
	}
	answer := map[string]any{"status": map[bool]string{true: "ok", false: "unavailable"}[ok], "checks": parts}
	if fault := cmp.Or(h.cfg.Stays(), h.warning()); fault != "" {
		answer["fault"] = fault
	}
	writeJSON(w, statusFor(ok), answer)
}

func statusFor(ok bool) int {
	if ok {
		return http.StatusOK
	}
	return http.StatusServiceUnavailable
}
