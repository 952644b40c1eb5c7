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
	// permissionsGrace is how long a passed permissions check remains valid while later checks time out.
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
	Monitor            *sys.Monitor                   // the monitoring endpoint of the local nats-server
	Roots              func() (*x509.CertPool, error) // CAs that the anonymous probe trusts; called for each probe
	SeedFile           string                         // membership-ctrl's seed, which marks a login as a probe
	Certs              *Certificates
	OutOfServiceReason func() string          // why the node has left service; "" if it hasn't
	DegradedReason     func() string          // a fault despite which the node still serves; "" if there is none
	CauseCode          func() bus.FaultCode   // the condition behind either reason; "": unknown
	Notices            func() []bus.NodeFault // problems found by the recorder and the auth service; their messages are public
	Blocker            func() bus.NodeFault   // why the node cannot serve until an operator steps in, or the zero value; may be nil
	DamagedReplicas    func() int             // the number of this node's replicas that are damaged and not repaired; may be nil
	UnavailableStreams func() int             // the number of streams of rooms and files that work on too few nodes; may be nil
	AuditDropped       func() uint64          // the number of entries that the audit writer has dropped
	// Doubts returns why this node's replicas are suspected of missing messages, if they are, and whether the node has
	// yet to compare them with its peers. It may be nil.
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

	permissionsCheck   permissionsCheck   // only Run uses it
	anonymousRejection anonymousRejection // only Run uses it

	auditFailures atomic.Uint64 // changes whose audit entry could not be stored
	auditTrouble  condition.Recent

	mu             sync.Mutex
	probedAt       time.Time // time of the last finished measurement
	streams        map[string]streamObservation
	streamReports  []stream.Health
	followerSeenAt time.Time // last time at which a stream had a current follower
	posture        securityPosture
	// listenerFault describes a nats-server listener through which clients may bypass the auth callout. It is empty if
	// there is none.
	listenerFault string
	leafProof     atomic.Pointer[leafProbeResult]
	featureFault  string // describes an incompatible feature flag of that server; "" if none is on
	connected     bool   // connected to the local nats-server
	draining      bool
	startupStep   string // what startup is waiting for; "" once started

	unreadableRecords int // at the last probe
}

// streamObservation records when a stream was last seen with a leader and the expected configuration. During an
// election it is not updated, which is tolerated for up to leaderGrace.
type streamObservation struct {
	lastHealthyAt time.Time
	err           error
}

// securityPosture is the result of the security checks of the local nats-server.
type securityPosture struct {
	authEnforced bool // the server rejected a connection without credentials, and has no listener that bypasses the auth callout
	acl          bool // permissions confine our own connection to account CTRL
	tls          bool // our connection uses TLS 1.2 or later
	cluster      bool // the server is in a cluster, and another server was seen recently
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

// triggerProbe makes Run check the node's health immediately.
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

// Run checks the node's health every probeInterval until ctx is canceled. While the node is not ready, as after startup
// or a reconnect to nats-server, it checks at shorter intervals, with exponential backoff.
func (h *Health) Run(ctx context.Context) {
	go h.watchConnection(ctx)

	var lastSecurityProbe time.Time
	for pause := minProbeBackoff; ; pause = min(max(2*pause, minProbeBackoff), maxProbeBackoff) {
		began := h.cfg.Now()
		h.probeStreams(ctx)
		// Skip the security checks during startup: the buckets may still be missing, so no auth service would respond
		// and the probe would only wait. Afterwards, repeat them periodically, or in every round while they fail.
		started, isSecure := h.startupStatus()
		isSecurityProbeDue := began.Sub(lastSecurityProbe) > postureInterval || !isSecure
		if started && isSecurityProbeDue {
			lastSecurityProbe = began
			h.probeSecurity(ctx)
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

// watchConnection keeps h.connected up to date with the state of the connection to the local server, until ctx is
// canceled. The state is cached because asking the connection can block for seconds while it tries to reach a hanging
// server, and load balancers and scrapes must not wait for that.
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

// probeStreams checks the health of unibus's internal streams, and stores the results for the readiness checks. It also
// counts the access records that can't be decoded.
func (h *Health) probeStreams(ctx context.Context) {
	probeCtx, cancel := context.WithTimeout(ctx, probeTimeout)
	began := h.cfg.Now()
	started, _ := h.startupStatus() // during startup a stream may not exist yet

	// Ask the local monitoring endpoint first. If that fails, every stream is queried through NATS instead.
	monitorCtx, stop := context.WithTimeout(probeCtx, probeTimeout/3)
	monitorStreams, _ := h.cfg.Monitor.Streams(monitorCtx, "CTRL")
	stop()
	reports := stream.HealthFromMonitor(probeCtx, h.cfg.Conn, monitorStreams)
	cancel()
	h.cfg.OnMeasured(began, reports)

	unreadable := len(h.cfg.View.State().UnreadableRecords())
	now := h.cfg.Now()

	h.mu.Lock()
	defer h.mu.Unlock()
	for i, report := range reports {
		if report.FollowersCurrent > 0 {
			h.followerSeenAt = now
		}

		// Keep a definite error until the stream is healthy again. A stream that merely didn't respond keeps its
		// previous observation, and bucketProblem judges it by the time since it was last healthy.
		observation := h.streams[report.Stream]
		switch {
		case report.Err == nil && report.Leader != "":
			observation = streamObservation{lastHealthyAt: now}
		case report.Replicas != 0, report.Absent && started: // the stream responded but is misconfigured, or it was deleted
			observation.err = report.Err
		}
		h.streams[report.Stream] = observation

		// If the stream didn't respond, keep its last known replica count. The streams are always listed in the same
		// order.
		if report.Replicas == 0 && i < len(h.streamReports) {
			reports[i].Replicas = h.streamReports[i].Replicas
		}
	}

	h.probedAt = now
	h.streamReports = reports
	h.unreadableRecords = unreadable
}

// probeSecurity runs the security checks on the local nats-server and stores the result. The server must use TLS, be
// part of a cluster, enforce permissions and reject anonymous clients. probeSecurity also checks for incompatible
// feature flags.
func (h *Health) probeSecurity(ctx context.Context) {
	var posture securityPosture
	if state, err := h.cfg.Conn.TLSConnectionState(); err == nil {
		posture.tls = state.Version >= tls.VersionTLS12
	}
	posture.cluster = h.cfg.Conn.ConnectedClusterName() != "" && h.peersSeen()
	posture.acl = h.hasPermissionLimits(ctx) // our own connection is confined by permissions
	listenerFault := h.probeListeners(ctx)   // a listener that bypasses the auth callout, or ""
	h.probeFeatures(ctx)                     // stores its own result
	posture.authEnforced = h.rejectsAnonymous(ctx) && listenerFault == ""

	h.mu.Lock()
	defer h.mu.Unlock()
	h.posture = posture
}

// peersSeen reports whether a stream had a current follower recently. During an
// election no stream reports followers.
func (h *Health) peersSeen() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return !h.followerSeenAt.IsZero() && h.cfg.Now().Sub(h.followerSeenAt) < leaderGrace
}

// hasPermissionLimits reports whether the local server enforces permissions. It asks the server about our own
// connection, which must be in the control account CTRL and restricted by allow lists.
func (h *Health) hasPermissionLimits(ctx context.Context) bool {
	probeCtx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	serverID := h.cfg.Conn.ConnectedServerId()
	response, err := h.cfg.Conn.RequestWithContext(probeCtx, "$SYS.REQ.USER.INFO", nil)
	return h.permissionsCheck.update(serverID, h.cfg.Now(), response, err)
}

// permissionsCheck records which server last showed that it restricts our connection with permissions, and when.
type permissionsCheck struct {
	serverID string // changes at each restart
	at       time.Time
}

// update records the result of a $SYS.REQ.USER.INFO request to a server, and reports whether that server is known to
// enforce permissions on our connection.
func (p *permissionsCheck) update(serverID string, now time.Time, response *nats.Msg, err error) bool {
	switch {
	case errors.Is(err, context.DeadlineExceeded):
		// After a timeout, keep this server's last success for a grace period. The response waits in the same queue as
		// events and connection lists, so a timeout may only mean that the node is busy. If it left service, its load
		// would move to the others.
		return serverID == p.serverID && now.Sub(p.at) < permissionsGrace
	case err == nil && isRestrictedToControlAccount(response.Data):
		*p = permissionsCheck{serverID, now}
		return true
	}
	*p = permissionsCheck{}
	return false
}

// isRestrictedToControlAccount reports whether a response to $SYS.REQ.USER.INFO shows a connection in the account CTRL,
// with allow lists for both publishing and subscribing.
func isRestrictedToControlAccount(userInfo []byte) bool {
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

	UnavailableStreams int `json:"unavailable_streams,omitempty"` // streams of rooms and files that work on too few nodes

	NoAuthService bool `json:"no_auth_service,omitempty"` // no node's auth service holds a lease, so nobody can connect

	Doubts      *suspect.Status `json:"empty_start,omitempty"` // set while replicas may be missing messages; the JSON name is that of the first known cause
	IsComparing bool            `json:"comparing,omitempty"`   // a node has been down, and this one has not compared all its replicas since

	Reason string `json:"reason,omitempty"` // the code of Error: the check of /readyz that has failed, "fault" or "warning"
	Fix    string `json:"fix,omitempty"`    // the command with which Error ends

	Code       bus.FaultCode      `json:"code,omitempty"`       // the condition that Error describes
	Conditions []condition.Active `json:"conditions,omitempty"` // every current problem of this node

	Overview *healthz.Overview `json:"overview,omitempty"` // absent while the node isn't connected to its server, and so hears from no other node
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

// checks returns the result of every readiness check, based on the latest probes. The first failure in the list is the
// one that is reported as the reason why the node isn't ready.
func (h *Health) checks() []readinessCheck {
	now := h.cfg.Now()
	_, hasLease := h.cfg.View.Lease()
	noLeaseReason := cmp.Or(h.cfg.DegradedReason(), h.cfg.View.Fault())
	outOfServiceReason := h.cfg.OutOfServiceReason()
	lastUserSeq := h.cfg.View.State().LastUserSequence()

	h.mu.Lock()
	defer h.mu.Unlock()

	// If startup hasn't finished, prefer a likely cause of the delay to the name of the current step.
	startupProblem := h.startupStep
	if !h.connected {
		startupProblem = cmp.Or(h.cfg.Certs.caMismatch(), startupProblem)
	}

	// An unexpected rollback of the access records to an earlier state also keeps the node from starting.
	if rollback, _ := h.cfg.View.DetectedRollback(); rollback != "" && startupProblem != "" {
		startupProblem = rollback
	}

	return []readinessCheck{
		{"start", startupProblem},
		{"drain", failureReasonIf(h.draining, "draining")},
		{nodeCheck, failureReasonIf(outOfServiceReason != "", "this node has left service: "+outOfServiceReason)},
		{healthz.ReasonNoServer, failureReasonIf(!h.connected, condition.NoServerText)},
		{"lease", failureReasonIf(!hasLease, "no lease: "+noLeaseReason)},
		{"buckets", h.bucketProblem(now)},
		{"users", h.usersProblem(lastUserSeq)},
		{"certificate", h.cfg.Certs.validityProblem(now)},
		{"probe", failureReasonIf(now.Sub(h.probedAt) > maxProbeAge, "the last measurement is too old")},
		{"enforce", failureReasonIf(!h.posture.authEnforced, cmp.Or(h.listenerFault, "not proven that unauthenticated clients are refused"))},
		{"features", h.featureFault},
		{"acl", failureReasonIf(!h.posture.acl, "not proven that permissions are enforced")},
		{"tls", failureReasonIf(!h.posture.tls, "the connection to the own nats-server is not TLS")},
		{"cluster", failureReasonIf(!h.posture.cluster, "no other server seen in the cluster")},
	}
}

func failureReasonIf(hasFailed bool, reason string) string {
	if hasFailed {
		return reason
	}
	return ""
}

// usersProblem returns a failure message if a repair has recreated the users stream and the users have not been
// restored yet. Otherwise it returns "". Only a new cluster may serve without users. lastUserSeq is the sequence of the
// newest user record, or 0 if there is none. The caller must hold h.mu.
func (h *Health) usersProblem(lastUserSeq uint64) string {
	for _, r := range h.streamReports {
		if r.Stream == stream.Name(stream.Users) && r.Remade && lastUserSeq == 0 {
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

// bucketProblem describes the first problem found among unibus's internal streams, or returns "" if there is none. A
// stream without a leader for less than leaderGrace is assumed to be holding an election and is not reported. The
// caller must hold h.mu.
func (h *Health) bucketProblem(now time.Time) string {
	for _, definition := range stream.Definitions() {
		observation := h.streams[definition.Name]
		switch {
		case observation.err != nil:
			return ErrorWithHint(observation.err)
		case observation.lastHealthyAt.IsZero():
			return fmt.Sprintf("stream %s has not answered yet", definition.Name)
		case now.Sub(observation.lastHealthyAt) > leaderGrace:
			return fmt.Sprintf("stream %s has had no leader for %s", definition.Name, now.Sub(observation.lastHealthyAt).Round(time.Second))
		}
	}
	return ""
}

// anyNode makes lacksAuthService ask about the whole cluster.
const anyNode = ""

// lacksAuthService reports whether node is known to have no auth service with a lease, without which the service can't
// accept logins. It returns false if this service has no lease itself, because it then doesn't know who else has one.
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

func (h *Health) suspectReplicas() (status *suspect.Status, isComparing bool) {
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

// report builds the body of /healthz, and reports whether the node is ready. The body lists all current problems, and
// describes the most important one in its Error, Reason and Code fields.
func (h *Health) report() (Report, bool) {
	unavailable := h.unavailableStreams()
	damaged := h.damagedReplicas()
	suspects, isComparing := h.suspectReplicas()
	noAuthService := h.lacksAuthService(anyNode)
	failed := h.failedChecks()
	isReady := len(failed) == 0
	faults := h.faults(failed)
	notices := h.Notices()

	// The node is "unavailable" if a readiness check failed, and "faulty" if it is ready despite a fault. A notice is
	// only a warning.
	status, reason := "ok", ""
	var mainProblem bus.NodeFault // for the fields that hold only one problem
	switch notice := healthz.FirstNotice(notices); {
	case !isReady:
		status, reason = "unavailable", failed[0].name
		mainProblem = faults[0]
	case len(faults) > 0:
		status, reason = "faulty", "fault"
		mainProblem = faults[0]
	case notice != nil:
		reason = "warning"
		mainProblem = *notice
	}

	message := joinFix(mainProblem)
	nextCommand := ""

	// If the access records have gone back to an earlier state, suggest the command with which an operator accepts
	// that.
	if rollback, _ := h.cfg.View.DetectedRollback(); rollback != "" {
		nextCommand = lease.AcceptCommand
	}

	// A problem that only an operator can fix takes precedence over the failed checks.
	if h.cfg.Blocker != nil && !isReady {
		if blocker := h.cfg.Blocker(); blocker.What != "" {
			mainProblem = blocker
			faults = slices.Insert(faults, 0, blocker)
			message = blocker.What
			nextCommand = blocker.Next
		}
	}

	h.mu.Lock()
	defer h.mu.Unlock()
	r := Report{
		Status: status, Node: h.cfg.Node, Enforce: h.posture.authEnforced, ACL: h.posture.acl, TLS: h.posture.tls,
		Cluster: h.posture.cluster, Store: "kv", Version: h.cfg.Version, Error: message, Next: nextCommand, Damaged: damaged,
		UnavailableStreams: unavailable, NoAuthService: noAuthService, Doubts: suspects, IsComparing: isComparing,
		Reason: reason, Fix: healthz.SplitFix(message).Next, Code: mainProblem.Code, Conditions: condition.ListPublic(slices.Concat(faults, notices), nil),
	}

	// Report the lowest replica count among the internal streams.
	for i, s := range h.streamReports {
		if i == 0 || s.Replicas < r.Replicas {
			r.Replicas = s.Replicas
		}
	}
	return r, isReady
}

// healthzHandler returns the handler of /healthz. cluster returns what this node knows about all nodes.
func (h *Health) healthzHandler(cluster func() bus.Cluster) http.HandlerFunc {
	var overview overviewCache
	return func(w http.ResponseWriter, _ *http.Request) {
		report, isReady := h.report()

		// Without a connection to its server, this node knows nothing about the others.
		if h.isConnected() {
			// The overview of the cluster is cached. Drop it if this node's own health has changed, so that the two
			// agree. Doubts is set if local replicas may be missing messages.
			overview.expireOnChange(report.Reason, report.Doubts != nil)
			report.Overview = overview.get(cluster, h.cfg.Now())
			report.addMeasuredConditions(overview.problemsOf(report.Node))
		}
		writeJSON(w, healthStatusCode(isReady), report)
	}
}

func (h *Health) isConnected() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.connected
}

// serveReadyz serves /readyz, which lists the result of each individual check behind /healthz.
func (h *Health) serveReadyz(w http.ResponseWriter, _ *http.Request) {
	results := map[string]string{}
	ok := true
	for _, c := range h.checks() {
		results[c.name] = "ok"
		if c.failure != "" {
			results[c.name] = c.failure
			ok = false
		}
	}

	response := map[string]any{"status": map[bool]string{true: "ok", false: "unavailable"}[ok], "checks": results}

	// Also mention the node's most important problem, if any, with the command that fixes it.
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
