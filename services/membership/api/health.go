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
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/lease"
	"unibus.internal/bus/stream"
	"unibus.internal/bus/sys"
	"unibus.internal/internal/condition"
	"unibus.internal/internal/healthz"
	"unibus.internal/services/membership/internal/suspect"
)

const (
	probeInterval = 5 * time.Second
	// minProbeBackoff is the first delay between health probes after a state change. While the node is not ready, the
	// delay doubles up to maxProbeBackoff.
	minProbeBackoff = 50 * time.Millisecond
	maxProbeBackoff = time.Second
	maxProbeAge     = 2*probeInterval + probeTimeout
	probeTimeout    = 1500 * time.Millisecond
	postureInterval = 10 * time.Second
	// permissionsGrace is how long the proof that a server enforces permissions lasts while that server responds too late.
	permissionsGrace = time.Minute

	// leaderGrace is how long a stream may be without a leader before the node reports itself unhealthy. It covers an
	// election, which takes up to 9 s or two rounds if the vote is split, plus the probe that notices the result. A
	// long value is safe, because without a quorum the node loses its lease anyway.
	leaderGrace = 2*lease.MaxLease + probeInterval + probeTimeout
)

// HealthConfig configures a Health.
type HealthConfig struct {
	Node               string
	Version            string
	View               *lease.View
	Conn               *nats.Conn
	Monitor            *sys.Monitor                   // monitor of the node's own nats-server
	Roots              func() (*x509.CertPool, error) // CAs that the anonymous probe trusts; called for each probe
	SeedFile           string                         // the seed of membership-ctrl, with which the probe proves that it is a probe
	Certs              *Certificates
	OutOfServiceReason func() string          // the reason why the node has left service; "": it has not
	DegradedReason     func() string          // a fault with which the node still serves; "": none
	CauseCode          func() bus.FaultCode   // the condition behind either reason; "": unknown
	Notices            func() []bus.NodeFault // problems found by the recorder and the auth service; their messages are public
	Blocker            func() bus.NodeFault   // why the node cannot serve until an operator steps in, or the zero value; may be nil
	DamagedReplicas    func() int             // the number of this node's replicas that are damaged and not repaired; may be nil
	UnavailableStreams func() int             // the number of streams of rooms and files that work on too few nodes; may be nil
	AuditDropped       func() uint64          // the number of entries that the audit writer has dropped
	// Doubts says why replicas of this node may lack messages, and whether it has yet to compare them. It may be nil.
	Doubts func() (status *suspect.Status, isComparing bool)
	// OnMeasured is called with the health of all streams after each probe.
	OnMeasured func(at time.Time, reports []stream.Health)
	Log        *slog.Logger
	Now        func() time.Time
}

// Health periodically checks whether this node is fit to serve clients, and provides the results for /healthz and
// /readyz. It is safe for concurrent use.
type Health struct {
	cfg      HealthConfig
	probeNow chan struct{} // makes Run measure at once

	permissions permissionsProof   // only Run uses it
	refusal     anonymousRejection // likewise

	auditFailures atomic.Uint64 // changes whose audit entry could not be stored
	auditTrouble  condition.Recent

	mu             sync.Mutex
	probedAt       time.Time // time of the last finished measurement
	streams        map[string]streamObservation
	reports        []stream.Health
	followerSeenAt time.Time // last time at which a stream had a current follower
	posture        securityPosture
	// listenerFault describes a nats-server listener through which clients may bypass the auth callout. It is empty if
	// there is none.
	listenerFault string
	leafProof     atomic.Pointer[leafProof]
	featureFault  string // describes an incompatible feature flag of that server; "" if none is on
	connected     bool   // whether it is connected to the node's own nats-server
	draining      bool
	startupStep   string // what startup is waiting for; "" once started

	unreadableRecords int // at the last probe
}

// streamObservation records when a stream was last seen with a leader and the expected configuration. During an
// election it is not updated, which is tolerated for up to leaderGrace.
type streamObservation struct {
	at  time.Time
	err error
}

// securityPosture is the result of the security checks of the node's own server.
type securityPosture struct {
	authEnforced bool // the server refused a connection without credentials, and has no foreign listener
	acl          bool // permissions confine our own connection to account CTRL
	tls          bool
	cluster      bool
}

// NewHealth returns a new Health. Its endpoints respond with 503 until Run has completed a health check.
func NewHealth(cfg HealthConfig) *Health {
	return &Health{
		cfg: cfg, probeNow: make(chan struct{}, 1), streams: map[string]streamObservation{},
		startupStep: "starting", listenerFault: listenersUnknown,
	}
}

// SetStartupStep records what startup is waiting for. "" marks startup as complete.
func (h *Health) SetStartupStep(what string) {
	h.mu.Lock()
	h.startupStep = what
	h.mu.Unlock()
	h.triggerProbe()
}

func (h *Health) triggerProbe() {
	select {
	case h.probeNow <- struct{}{}:
	default:
	}
}

// IsOperational reports whether this node's services have started, are not draining, and are connected to their
// nats-server. A faulty node may take itself out of service only if the remaining nodes are operational. The lease is
// deliberately ignored: a faulty node may prevent all others from getting one, and then it is all the more important
// that it leaves.
func (h *Health) IsOperational() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.startupStep == "" && !h.draining && h.connected
}

// Drain makes the health endpoints respond with 503, so that load balancers send no new requests while the node
// finishes its current ones.
func (h *Health) Drain() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.draining = true
}

// Run checks the node's health periodically until ctx ends. After startup, or after reconnecting to nats-server, it
// checks at short intervals until the node is ready.
func (h *Health) Run(ctx context.Context) {
	go h.watchConnection(ctx)
	var lastPosture time.Time
	for pause := minProbeBackoff; ; pause = min(max(2*pause, minProbeBackoff), maxProbeBackoff) {
		began := h.cfg.Now()
		h.probeStreams(ctx)
		// During the start the buckets may still be missing. Then no auth service
		// answers, and the probe would only wait.
		started, isSecure := h.startupStatus()
		isPostureDue := began.Sub(lastPosture) > postureInterval || !isSecure
		if started && isPostureDue {
			lastPosture = began
			h.probePosture(ctx)
		}
		if ok, _ := h.Ready(); ok {
			pause = bus.UntilNextTick(began, probeInterval)
		}
		select {
		case <-ctx.Done():
			return
		case <-h.probeNow:
			pause = 0
		case <-time.After(pause - h.cfg.Now().Sub(began)):
		}
	}
}

// startupStatus reports whether the node has started, and has passed all security checks.
func (h *Health) startupStatus() (started, isSecure bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.startupStep == "", h.posture == securityPosture{true, true, true, true}
}

// watchConnection caches the state of the connection to the local server. Asking the connection itself can
// block for seconds while it tries to reach a hanging server, and load balancers and scrapes must not wait
// for that.
func (h *Health) watchConnection(ctx context.Context) {
	changed := h.cfg.Conn.StatusChanged()
	defer h.cfg.Conn.RemoveStatusListener(changed)
	status := h.cfg.Conn.Status()
	for {
		h.mu.Lock()
		h.connected = status == nats.CONNECTED
		h.mu.Unlock()
		h.triggerProbe()
		select {
		case <-ctx.Done():
			return
		case status = <-changed:
		}
	}
}

func (h *Health) probeStreams(ctx context.Context) {
	probeCtx, cancel := context.WithTimeout(ctx, probeTimeout)
	began := h.cfg.Now()
	started, _ := h.startupStatus() // before that a stream may not be there yet
	monitorCtx, stop := context.WithTimeout(probeCtx, probeTimeout/3)
	local, _ := h.cfg.Monitor.Streams(monitorCtx, "CTRL") // if this fails, every stream is queried
	stop()
	reports := stream.HealthFromMonitor(probeCtx, h.cfg.Conn, local)
	cancel()
	h.cfg.OnMeasured(began, reports)
	unreadable := len(h.cfg.View.State().UnreadableRecords())
	now := h.cfg.Now()
	h.mu.Lock()
	defer h.mu.Unlock()
	for i, r := range reports {
		if r.FollowersCurrent > 0 {
			h.followerSeenAt = now
		}
		s := h.streams[r.Stream]
		switch {
		case r.Err == nil && r.Leader != "":
			s = streamObservation{at: now}
		case r.Replicas != 0, r.Absent && started: // the stream answered, but its definition is wrong; or it was deleted
			s.err = r.Err
		}
		h.streams[r.Stream] = s
		if r.Replicas == 0 && i < len(h.reports) { // without a response keep the last known number
			reports[i].Replicas = h.reports[i].Replicas
		}
	}
	h.probedAt = now
	h.reports = reports
	h.unreadableRecords = unreadable
}

func (h *Health) probePosture(ctx context.Context) {
	var p securityPosture
	if state, err := h.cfg.Conn.TLSConnectionState(); err == nil {
		p.tls = state.Version >= tls.VersionTLS12
	}
	p.cluster = h.cfg.Conn.ConnectedClusterName() != "" && h.peersSeen()
	p.acl = h.hasPermissionLimits(ctx)
	bypass := h.probeListeners(ctx)
	h.probeFeatures(ctx)
	p.authEnforced = h.rejectsAnonymous(ctx) && bypass == ""
	h.mu.Lock()
	defer h.mu.Unlock()
	h.posture = p
}

// peersSeen reports whether a stream had a current follower recently. During an
// election no stream reports followers.
func (h *Health) peersSeen() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return !h.followerSeenAt.IsZero() && h.cfg.Now().Sub(h.followerSeenAt) < leaderGrace
}

// hasPermissionLimits checks that the local server restricts our connection to account CTRL with
// permissions.
func (h *Health) hasPermissionLimits(ctx context.Context) bool {
	pctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	server := h.cfg.Conn.ConnectedServerId()
	m, err := h.cfg.Conn.RequestWithContext(pctx, "$SYS.REQ.USER.INFO", nil)
	return h.permissions.update(server, h.cfg.Now(), m, err)
}

// permissionsProof says which server has last shown that it confines our connection, and when.
type permissionsProof struct {
	server string // its ID, which changes at a restart
	at     time.Time
}

// update takes the result of a request to server, and reports whether the proof holds. A timeout does not end it at once: the
// response waits in one queue with events and lists of connections, and a busy node that left service would burden the others.
func (p *permissionsProof) update(server string, now time.Time, response *nats.Msg, err error) bool {
	switch {
	case errors.Is(err, context.DeadlineExceeded):
		return server == p.server && now.Sub(p.at) < permissionsGrace
	case err == nil && isConfined(response.Data):
		*p = permissionsProof{server, now}
		return true
	}
	*p = permissionsProof{}
	return false
}

// isConfined reports whether a response to USER.INFO shows account CTRL and limited permissions.
func isConfined(userInfo []byte) bool {
	var info struct {
		Data struct {
			Account     string `json:"account"`
			Permissions *struct {
				Publish   *struct{ Allow []string } `json:"publish"`
				Subscribe *struct{ Allow []string } `json:"subscribe"`
			} `json:"permissions"`
		} `json:"data"`
	}
	if json.Unmarshal(userInfo, &info) != nil || info.Data.Account != "CTRL" || info.Data.Permissions == nil {
		return false
	}
	p := info.Data.Permissions
	return p.Publish != nil && len(p.Publish.Allow) > 0 && p.Subscribe != nil && len(p.Subscribe.Allow) > 0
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

	UnavailableStreams int `json:"unavailable_streams,omitempty"` // of rooms and files: they work on too few nodes

	NoAuthService bool `json:"no_auth_service,omitempty"` // no node's auth service holds a lease, so nobody can connect

	Doubts      *suspect.Status `json:"empty_start,omitempty"` // while replicas may lack messages; it has the name of the first known cause
	IsComparing bool            `json:"comparing,omitempty"`   // a node has been away, and this one has not compared all its replicas since

	Reason string `json:"reason,omitempty"` // the code of Error: the check of /readyz that has failed, "fault" or "warning"
	Fix    string `json:"fix,omitempty"`    // the command with which Error ends

	Code       bus.FaultCode      `json:"code,omitempty"`       // the condition that Error describes
	Conditions []condition.Active `json:"conditions,omitempty"` // every current problem of this node

	Overview *healthz.Overview `json:"overview,omitempty"` // absent while the node has no server, and so hears nobody
}

// readinessCheck is one condition for serving. failure is empty if it holds.
type readinessCheck struct {
	name    string
	failure string
}

// Ready reports whether this node is currently fit to serve clients. If it is not, Ready also returns the reason.
func (h *Health) Ready() (bool, string) {
	if failed := h.failedChecks(); len(failed) > 0 {
		return false, failed[0].failure
	}
	return true, ""
}

func (h *Health) failedChecks() []readinessCheck {
	return slices.DeleteFunc(h.checks(), func(c readinessCheck) bool { return c.failure == "" })
}

func (h *Health) checks() []readinessCheck {
	now := h.cfg.Now()
	_, hasLease := h.cfg.View.Lease()
	fault := cmp.Or(h.cfg.DegradedReason(), h.cfg.View.Fault())
	away := h.cfg.OutOfServiceReason()
	users := h.cfg.View.State().LastUserSequence()
	h.mu.Lock()
	defer h.mu.Unlock()
	starting := h.startupStep
	if !h.connected {
		starting = cmp.Or(h.cfg.Certs.caMismatch(), starting)
	}
	if lost, _ := h.cfg.View.DetectedRollback(); lost != "" && starting != "" { // it may be the reason why the start takes so long
		starting = lost
	}
	return []readinessCheck{
		{"start", starting},
		{"drain", failureReasonIf(h.draining, "draining")},
		{nodeCheck, failureReasonIf(away != "", "this node has left service: "+away)},
		{healthz.ReasonNoServer, failureReasonIf(!h.connected, condition.NoServerText)},
		{"lease", failureReasonIf(!hasLease, "no lease: "+fault)},
		{"buckets", h.bucketProblem(now)},
		{"users", h.usersProblem(users)},
		{"certificate", h.cfg.Certs.validityProblem(now)},
		{"probe", failureReasonIf(now.Sub(h.probedAt) > maxProbeAge, "the last measurement is too old")},
		{"enforce", failureReasonIf(!h.posture.authEnforced, cmp.Or(h.listenerFault, "not proven that unauthenticated clients are refused"))},
		{"features", h.featureFault},
		{"acl", failureReasonIf(!h.posture.acl, "not proven that permissions are enforced")},
		{"tls", failureReasonIf(!h.posture.tls, "the connection to the own nats-server is not TLS")},
		{"cluster", failureReasonIf(!h.posture.cluster, "no other server seen in the cluster")},
	}
}

func failureReasonIf(bad bool, why string) string {
	if bad {
		return why
	}
	return ""
}

// usersProblem returns a failure message if a repair has recreated the users stream and the users have not been
// restored yet. Otherwise it returns "". Only a new cluster may serve without users.
func (h *Health) usersProblem(users uint64) string {
	for _, r := range h.reports {
		if r.Stream == stream.Name(stream.Users) && r.Remade && users == 0 {
			return "all users are lost: unibusctl --direct restore FILE --merge"
		}
	}
	return ""
}

// ErrorWithHint returns the text of an error followed by its hint, for operators who only see /healthz.
func ErrorWithHint(err error) string {
	if e := new(bus.Error); errors.As(err, &e) && e.Hint != "" {
		return err.Error() + ": " + e.Hint
	}
	return err.Error()
}

// bucketProblem describes the first problem found among the cluster's own streams, or returns "" if there is none. A
// stream without a leader for less than leaderGrace is assumed to be holding an election and is not reported.
func (h *Health) bucketProblem(now time.Time) string {
	for _, want := range stream.Definitions() {
		s := h.streams[want.Name]
		switch {
		case s.err != nil:
			return ErrorWithHint(s.err)
		case s.at.IsZero():
			return fmt.Sprintf("stream %s has not answered yet", want.Name)
		case now.Sub(s.at) > leaderGrace:
			return fmt.Sprintf("stream %s has had no leader for %s", want.Name, now.Sub(s.at).Round(time.Second))
		}
	}
	return ""
}

// anyNode makes lacksAuthService ask about the whole cluster.
const anyNode = ""

// lacksAuthService reports whether it is known that no auth service of node holds a lease. Without a lease of its own, the View
// does not know who else has one.
func (h *Health) lacksAuthService(node string) bool {
	_, held := h.cfg.View.Lease()
	return held && !slices.ContainsFunc(h.cfg.View.Holders(), func(s lease.Holder) bool {
		return s.Service == "authcallout" && (node == anyNode || s.Node == node)
	})
}

func (h *Health) damagedReplicas() int {
	if h.cfg.DamagedReplicas == nil {
		return 0
	}
	return h.cfg.DamagedReplicas()
}

func (h *Health) doubts() (status *suspect.Status, isComparing bool) {
	if h.cfg.Doubts == nil {
		return nil, false
	}
	return h.cfg.Doubts()
}

func (h *Health) unavailableStreams() int {
	if h.cfg.UnavailableStreams == nil {
		return 0
	}
	return h.cfg.UnavailableStreams()
}

func (h *Health) report() (Report, bool) {
	unavailable := h.unavailableStreams()
	damaged := h.damagedReplicas()
	doubts, isComparing := h.doubts()
	noAuthService := h.lacksAuthService(anyNode)
	failed := h.failedChecks()
	ok := len(failed) == 0
	faults := h.faults(failed)
	notices := h.Notices()
	status, reason := "ok", ""
	var first bus.NodeFault // for the fields that hold only one problem
	switch notice := healthz.FirstNotice(notices); {
	case !ok:
		status, reason = "unavailable", failed[0].name
		first = faults[0]
	case len(faults) > 0:
		status, reason = "faulty", "fault"
		first = faults[0]
	case notice != nil:
		reason = "warning"
		first = *notice
	}
	why := joinFix(first)
	next := ""
	if lost, _ := h.cfg.View.DetectedRollback(); lost != "" {
		next = lease.AcceptCommand
	}
	if h.cfg.Blocker != nil && !ok {
		if blocker := h.cfg.Blocker(); blocker.What != "" {
			first = blocker
			faults = slices.Insert(faults, 0, blocker)
			why = blocker.What
			next = blocker.Next
		}
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	r := Report{
		Status: status, Node: h.cfg.Node, Enforce: h.posture.authEnforced, ACL: h.posture.acl, TLS: h.posture.tls,
		Cluster: h.posture.cluster, Store: "kv", Version: h.cfg.Version, Error: why, Next: next, Damaged: damaged,
		UnavailableStreams: unavailable, NoAuthService: noAuthService, Doubts: doubts, IsComparing: isComparing,
		Reason: reason, Fix: healthz.SplitFix(why).Next, Code: first.Code, Conditions: condition.ListPublic(slices.Concat(faults, notices), nil),
	}
	for i, s := range h.reports {
		if i == 0 || s.Replicas < r.Replicas {
			r.Replicas = s.Replicas
		}
	}
	return r, ok
}

// healthzHandler returns the handler of /healthz. cluster returns what this node knows about all nodes.
func (h *Health) healthzHandler(cluster func() bus.Cluster) http.HandlerFunc {
	var overview overviewCache
	return func(w http.ResponseWriter, _ *http.Request) {
		r, ok := h.report()
		if h.isConnected() {
			overview.expireOnChange(r.Reason, r.Doubts != nil)
			r.Overview = overview.get(cluster, h.cfg.Now())
			r.addMeasuredConditions(overview.own(r.Node))
		}
		writeJSON(w, healthStatusCode(ok), r)
	}
}

func (h *Health) isConnected() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.connected
}

// serveReadyz serves /readyz, which lists the result of each individual check behind /healthz.
func (h *Health) serveReadyz(w http.ResponseWriter, _ *http.Request) {
	parts := map[string]string{}
	ok := true
	for _, c := range h.checks() {
		parts[c.name] = "ok"
		if c.failure != "" {
			parts[c.name] = c.failure
			ok = false
		}
	}
	response := map[string]any{"status": map[bool]string{true: "ok", false: "unavailable"}[ok], "checks": parts}
	if fault := h.cfg.DegradedReason(); fault != "" {
		response["fault"] = fault
	} else if notice := healthz.FirstNotice(h.Notices()); notice != nil {
		response["fault"] = joinFix(*notice)
	}
	writeJSON(w, healthStatusCode(ok), response)
}

func healthStatusCode(ok bool) int {
	if ok {
		return http.StatusOK
	}
	return http.StatusServiceUnavailable
}
