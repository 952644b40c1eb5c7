package health

import (
	"cmp"
	"fmt"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/health/condition"
	"unibus.internal/internal/health/healthz"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/services/membership/internal/node/suspect"
)

// nodeCheck is the readiness check that fails while the node has taken itself out of service.
const nodeCheck = "node"

// Notices returns the problems that this node's services have found and that do not stop it from serving. Outages come first,
// because the error field of /healthz has room for only one. The messages appear in the public /healthz, so they name no room or account.
func (c *Checker) Notices() (out []bus.NodeFault) {
	const statusCommand = "unibusctl cluster status"
	add := func(code bus.FaultCode, nextCommand, format string, args ...any) {
		out = append(out, bus.NodeFault{Code: code, What: fmt.Sprintf(format, args...), Next: nextCommand})
	}

	if n := c.unavailableStreams(); n > 0 {
		add(condition.StreamsUnavailable, statusCommand, "too few replicas work in %d of the streams of rooms and files", n)
	}
	var otherNotices []bus.NodeFault
	for _, f := range c.cfg.Notices() {
		if condition.Of(f).Is(condition.Outage) {
			out = append(out, f)
		} else {
			otherNotices = append(otherNotices, f)
		}
	}

	if n := c.damagedReplicas(); n > 0 {
		add(condition.ReplicaDamaged, statusCommand, "damage was found in %d of its replicas", n)
	}
	if c.lacksAuthService(c.cfg.Node) {
		add(condition.AuthServiceDown, "systemctl status unibus-authcallout", "its auth service holds no lease")
	}
	if suspects, _ := c.suspectReplicas(); suspects != nil && suspects.IsWarning {
		add(condition.ReplicaIncomplete, suspects.Next, "%s", suspects.What)
	}
	out = append(out, otherNotices...)

	if c.auditTrouble.Observe(c.auditFailures.Load()+c.cfg.AuditDropped(), c.cfg.Now()) {
		add(condition.AuditIncomplete, "unibusctl audit verify", "its membership service failed to write to the audit log within the last hour")
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	if c.unreadableRecords > 0 {
		add(condition.RecordsUnreadable, "unibusctl doctor", "%d of the access records cannot be read", c.unreadableRecords)
	}
	for _, r := range c.streamReports {
		if r.UsedFraction() >= stream.UsageWarningThreshold {
			add(condition.BucketNearLimit, "", "stream %s is filled to %.0f %%; at 80 %% members can change nothing in it",
				r.Stream, 100*r.UsedFraction())
		}

		// r.Missing is how far an audit stream falls short of its retention period.
		if isAudit := r.Stream == stream.Audit || r.Stream == stream.Access; isAudit && r.Missing > 0 {
			add(condition.AuditTruncated, "unibusctl audit list --since 1h", "audit stream %s is full and is dropping entries early", r.Stream)
		}
	}
	return out
}

// faults returns one problem for each failed readiness check. If the node is serving despite a fault (degraded), that
// fault comes last.
func (c *Checker) faults(failed []readinessCheck) (out []bus.NodeFault) {
	add := func(code bus.FaultCode, text string) {
		f := healthz.SplitFix(text) // splits "PROBLEM: unibusctl ARGS" into the problem and the suggested command
		f.Code = code
		out = append(out, f)
	}

	// nodeCause is the specific code of the fault for which the node has left service or is degraded, if it knows one.
	nodeCause := cmp.Or(c.cfg.CauseCode(), condition.NotReady)
	for _, check := range failed {
		switch check.name {
		case nodeCheck: // the check that fails while the node has taken itself out of service
			add(nodeCause, check.failure)
		case calloutCheck:
			add(condition.AuthCalloutMissing, check.failure)
		case calloutKeysCheck:
			add(condition.AuthCalloutKeys, check.failure)
		default:
			add(condition.NotReady, check.failure) // all other checks share a generic code
		}
	}

	if degraded := c.cfg.DegradedReason(); degraded != "" {
		add(nodeCause, degraded)
	}
	return out
}

// addMeasuredConditions adds the node's faults and warnings to r, without their private details. It skips the codes
// that r already lists.
func (r *Report) addMeasuredConditions(measured []bus.NodeFault) {
	for _, c := range condition.ListPublic(nil, measured) {
		if !condition.Has(r.Conditions, c.Code) {
			r.Conditions = append(r.Conditions, c)
		}
	}
}

// joinFix returns a problem and the command that fixes it as one line. The separator must not change, because released
// clients split the line there.
func joinFix(f bus.NodeFault) string {
	if f.Next == "" {
		return f.What
	}
	return f.What + ": " + f.Next
}

// anyNode makes lacksAuthService ask about the whole cluster.
const anyNode = ""

// lacksAuthService reports whether node is known to have no auth service with a lease, without which the service can't
// accept logins. It returns false if this service has no lease itself, because it then doesn't know who else has one.
func (c *Checker) lacksAuthService(node string) bool {
	_, held := c.cfg.View.Lease()
	return held && !slices.ContainsFunc(c.cfg.View.Holders(), func(s lease.Holder) bool {
		return s.Service == "authcallout" && (node == anyNode || s.Node == node)
	})
}

func (c *Checker) damagedReplicas() int {
	if c.cfg.DamagedReplicas == nil {
		return 0
	}
	return c.cfg.DamagedReplicas()
}

func (c *Checker) suspectReplicas() (status *suspect.Status, isComparing bool) {
	if c.cfg.Doubts == nil {
		return nil, false
	}
	return c.cfg.Doubts()
}

func (c *Checker) unavailableStreams() int {
	if c.cfg.UnavailableStreams == nil {
		return 0
	}
	return c.cfg.UnavailableStreams()
}
