package health

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/health/healthz"
	"unibus.internal/internal/natsd/stream"
)

// readinessCheck is one condition for serving. failure is empty if it holds.
type readinessCheck struct {
	name    string
	failure string
}

// Ready reports whether this node is currently fit to serve clients. If it is not, Ready also returns the reason.
func (c *Checker) Ready() (bool, string) {
	if failed := c.failedChecks(); len(failed) > 0 {
		return false, failed[0].failure
	}
	return true, ""
}

func (c *Checker) failedChecks() []readinessCheck {
	return slices.DeleteFunc(c.checks(), func(check readinessCheck) bool { return check.failure == "" })
}

// checks returns the result of every readiness check, based on the latest probes. The first failure in the list is the
// one that is reported as the reason why the node isn't ready.
func (c *Checker) checks() []readinessCheck {
	now := c.cfg.Now()
	_, hasLease := c.cfg.View.Lease()
	noLeaseReason := cmp.Or(c.cfg.DegradedReason(), c.cfg.View.Fault())
	outOfServiceReason := c.cfg.OutOfServiceReason()
	lastUserSeq := c.cfg.View.State().LastUserSequence()

	c.mu.Lock()
	defer c.mu.Unlock()

	// If startup hasn't finished, prefer a likely cause of the delay to the name of the current step.
	startupProblem := c.startupStep
	if !c.connected {
		startupProblem = cmp.Or(c.cfg.Certs.CAMismatch(), startupProblem)
	}

	// If there is a startup problem and the access records have rolled back to an earlier state, report the rollback.
	if rollback, _ := c.cfg.View.DetectedRollback(); rollback != "" && startupProblem != "" {
		startupProblem = rollback
	}

	return []readinessCheck{
		{"start", startupProblem},
		{"drain", failureReasonIf(c.draining, "draining")},
		{nodeCheck, failureReasonIf(outOfServiceReason != "", "this node has left service: "+outOfServiceReason)},
		{healthz.ReasonNoServer, failureReasonIf(!c.connected, "not connected to the own nats-server")},
		{"lease", failureReasonIf(!hasLease, "no lease: "+noLeaseReason)},
		{"buckets", c.bucketProblem(now)},
		{"users", c.usersProblem(lastUserSeq)},
		{"certificate", c.cfg.Certs.ValidityProblem(now)},
		{"probe", failureReasonIf(now.Sub(c.probedAt) > maxProbeAge, "the last measurement is too old")},
		{"enforce", failureReasonIf(!c.posture.authEnforced, cmp.Or(c.listenerFault, "not proven that unauthenticated clients are refused"))},
		{calloutCheck, failureReasonIf(c.serverWithoutCallout != "", calloutFault)},
		{calloutKeysCheck, c.calloutKeysFault},
		{"features", c.featureFault},
		{"acl", failureReasonIf(!c.posture.acl, "not proven that permissions are enforced")},
		{"tls", failureReasonIf(!c.posture.tls, "the connection to the own nats-server is not TLS")},
		{"cluster", failureReasonIf(!c.posture.cluster, "no other server seen in the cluster")},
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
// newest user record, or 0 if there is none. The caller must hold c.mu.
func (c *Checker) usersProblem(lastUserSeq uint64) string {
	for _, r := range c.streamReports {
		if r.Stream == stream.Name(stream.Users) && r.Remade && lastUserSeq == 0 {
			return "all users are lost: unibusctl --direct restore FILE --merge"
		}
	}
	return ""
}

// bucketProblem describes the first problem found among unibus's internal streams, or returns "" if there is none. A
// stream without a leader for less than leaderGrace is assumed to be holding an election and is not reported. The
// caller must hold c.mu.
func (c *Checker) bucketProblem(now time.Time) string {
	for _, definition := range stream.Definitions() {
		observation := c.streams[definition.Name]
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

// ErrorWithHint returns the text of an error followed by its hint, for operators who only see /healthz.
func ErrorWithHint(err error) string {
	if e := new(bus.Error); errors.As(err, &e) && e.Hint != "" {
		return err.Error() + ": " + e.Hint
	}
	return err.Error()
}
