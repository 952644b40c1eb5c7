package health

import (
	"context"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/tick"
)

const (
	probeInterval = 5 * time.Second
	// minProbeBackoff is the first delay between health probes after a state change. While the node is not ready, the
	// delay doubles up to maxProbeBackoff.
	minProbeBackoff       = 50 * time.Millisecond
	maxProbeBackoff       = time.Second
	maxProbeAge           = 2*probeInterval + probeTimeout
	probeTimeout          = 1500 * time.Millisecond
	securityProbeInterval = 10 * time.Second
	// permissionsGrace is how long a passed permissions check remains valid while later checks time out.
	permissionsGrace = time.Minute

	// leaderGrace is how long a stream may be without a leader before the node reports itself unhealthy. It covers an
	// election, which takes up to 9 s or two rounds if the vote is split, plus the probe that notices the result. A
	// long value is safe, because without a quorum the node loses its lease anyway.
	leaderGrace = 2*lease.MaxLease + probeInterval + probeTimeout
)

// Run probes the node's health until ctx is canceled. A ready node is probed every probeInterval. While the node is not
// ready, the pause is at most a second. After startup or a reconnect to nats-server, it starts at 50 ms and doubles.
func (c *Checker) Run(ctx context.Context) {
	go c.watchConnection(ctx)

	var lastSecurityProbe time.Time

	// The loop header computes the backoff. The body overrides pause if the node is ready, or to start the backoff
	// over.
	for pause := minProbeBackoff; ; pause = min(max(2*pause, minProbeBackoff), maxProbeBackoff) {
		began := c.cfg.Now()
		c.probeStreams(ctx)
		// Skip the security checks during startup: the buckets may still be missing, so no auth service would respond
		// and the probe would only wait. Afterwards, repeat them periodically, or in every round while they fail.
		started, passedSecurityChecks := c.startupStatus()
		isSecurityProbeDue := began.Sub(lastSecurityProbe) > securityProbeInterval || !passedSecurityChecks || c.areKeysInDoubt()
		if started && isSecurityProbeDue {
			lastSecurityProbe = began
			c.probeSecurity(ctx)
		}

		if ok, _ := c.Ready(); ok {
			pause = tick.UntilNextTick(began, probeInterval)
		}
		select {
		case <-ctx.Done():
			return
		case <-c.probeNow: // something has changed, so probe at once
			pause = 0 // the loop header raises this to the shortest backoff
		case <-time.After(pause - c.cfg.Now().Sub(began)): // the probes' own time counts as part of the pause
		}
	}
}

// triggerProbe makes Run check the node's health immediately.
func (c *Checker) triggerProbe() {
	select {
	case c.probeNow <- struct{}{}:
	default:
	}
}

// startupStatus reports whether the node has started, and has passed all security checks.
func (c *Checker) startupStatus() (started, isSecure bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.startupStep == "", c.posture == securityPosture{true, true, true, true}
}

// watchConnection keeps c.connected up to date with the state of the connection to the local server, until ctx is
// canceled. The state is cached because asking the connection can block for seconds while it tries to reach a hanging
// server, and load balancers and scrapes must not wait for that.
func (c *Checker) watchConnection(ctx context.Context) {
	changed := c.cfg.Conn.StatusChanged()
	defer c.cfg.Conn.RemoveStatusListener(changed)
	status := c.cfg.Conn.Status()

	for {
		c.mu.Lock()
		c.connected = status == nats.CONNECTED
		c.mu.Unlock()
		c.triggerProbe()

		select {
		case <-ctx.Done():
			return
		case status = <-changed:
		}
	}
}

// streamObservation records when a stream was last seen with a leader and the expected configuration. During an
// election it is not updated, which is tolerated for up to leaderGrace.
type streamObservation struct {
	lastHealthyAt time.Time
	err           error
}

// updated returns the observation after a probe has produced report. Only a stream with a leader clears an error,
// because a replica without one may have outdated settings. An unresponsive or leaderless stream sets no error:
// bucketProblem reports it once lastHealthyAt is too old.
func (o streamObservation) updated(report stream.Health, hasNodeStarted bool, now time.Time) streamObservation {
	isMisconfigured := report.Replicas != 0 && report.Err != nil // the replica count is 0 if the stream didn't respond
	isDeleted := report.Absent && hasNodeStarted

	switch {
	case report.Err == nil && report.Leader != "":
		return streamObservation{lastHealthyAt: now}
	case isMisconfigured, isDeleted:
		o.err = report.Err
	}
	return o
}

// probeStreams checks the health of unibus's internal streams, and stores the results for the readiness checks. It also
// counts the access records that can't be decoded.
func (c *Checker) probeStreams(ctx context.Context) {
	probeCtx, cancel := context.WithTimeout(ctx, probeTimeout)
	began := c.cfg.Now()
	started, _ := c.startupStatus() // during startup a stream may not exist yet

	// Ask the local monitoring endpoint first. If that fails, every stream is queried through NATS instead.
	monitorCtx, stop := context.WithTimeout(probeCtx, probeTimeout/3)
	monitorStreams, _ := c.cfg.Monitor.RawStreams(monitorCtx, "CTRL")
	stop()
	reports := stream.HealthFromMonitor(probeCtx, c.cfg.Conn, monitorStreams)
	cancel()
	c.cfg.OnMeasured(began, reports)

	unreadable := len(c.cfg.View.State().UnreadableRecords())
	now := c.cfg.Now()

	c.mu.Lock()
	defer c.mu.Unlock()
	for i, report := range reports {
		if report.FollowersCurrent > 0 {
			c.followerSeenAt = now
		}

		c.streams[report.Stream] = c.streams[report.Stream].updated(report, started, now)

		// If the stream didn't respond, keep its last known replica count. The streams are always listed in the same
		// order.
		if report.Replicas == 0 && i < len(c.streamReports) {
			reports[i].Replicas = c.streamReports[i].Replicas
		}
	}

	c.probedAt = now
	c.streamReports = reports
	c.unreadableRecords = unreadable
}
