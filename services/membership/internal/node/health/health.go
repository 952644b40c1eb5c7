// Package health checks whether this node is fit to serve clients, and provides the results for /healthz, /readyz and
// Prometheus. Package node decides when a faulty node leaves service; this package only reports that.
//
// A Checker probes the internal streams (probe.go) and the security of the local nats-server (security.go) every few
// seconds. The readiness checks (readiness.go) use the latest results, and fail if those are missing or stale. Problems
// that don't stop the node from serving are reported as notices (conditions.go).
package health

import (
	"crypto/x509"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/health/condition"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/services/membership/internal/api/apicert"
	"unibus.internal/services/membership/internal/node/suspect"
)

// Config configures a Checker.
type Config struct {
	Node               string
	Version            string
	View               *lease.View
	Conn               *nats.Conn
	Monitor            *sys.Monitor                   // the monitoring endpoint of the local nats-server
	Roots              func() (*x509.CertPool, error) // CAs that the anonymous probe trusts; called for each probe
	SeedFile           string                         // membership-ctrl's seed, which marks a login as a probe
	Certs              *apicert.Certificates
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

// Checker periodically checks whether this node is fit to serve clients, and provides the results for /healthz and
// /readyz. It is safe for concurrent use.
type Checker struct {
	cfg      Config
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

	wrongKeys        wrongKeysReport // the latest one, unless a test login was answered since
	calloutKeysFault string          // why logins time out; "" unless the callout keys are to blame

	serverWithoutCallout string // the ID of the local nats-server if it doesn't consult the auth service, or else ""
	unreadableRecords    int    // at the last probe
}

// New returns a new Checker. Its endpoints respond with 503 until Run has completed a health check.
func New(cfg Config) *Checker {
	return &Checker{
		cfg: cfg, probeNow: make(chan struct{}, 1), streams: map[string]streamObservation{},
		startupStep: "starting", listenerFault: listenersUnknown,
	}
}

// SetStartupStep records what startup is waiting for. "" marks startup as complete.
func (c *Checker) SetStartupStep(what string) {
	c.mu.Lock()
	c.startupStep = what
	c.mu.Unlock()
	c.triggerProbe()
}

// IsOperational reports whether this node's services have started, are not draining, and are connected to their
// nats-server. A faulty node may take itself out of service only if the remaining nodes are operational. The lease is
// deliberately ignored: a faulty node may prevent all others from getting one, and then it is all the more important
// that it leaves.
func (c *Checker) IsOperational() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.startupStep == "" && !c.draining && c.connected
}

// CountAuditFailure records that the audit entry of a change could not be stored, which Notices then reports.
func (c *Checker) CountAuditFailure() { c.auditFailures.Add(1) }

// Drain makes the health endpoints respond with 503, so that load balancers send no new requests while the node
// finishes its current ones.
func (c *Checker) Drain() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.draining = true
}

func (c *Checker) isConnected() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.connected
}
