package main

import (
	"context"
	"encoding/json"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/health/condition"
	"unibus.internal/internal/tick"
)

// closingGrace is how long connections may wait to be closed before that is reported. It matches the alert UnibusClosingUnproven.
const closingGrace = 30 * time.Second

// silenceGrace is how long a server may be silent before that is reported. It matches the alert UnibusServerSilent.
const silenceGrace = 2 * time.Minute

// relayConditions periodically sends this service's current problems to the node's membership service, until ctx is
// canceled. The problem descriptions are shown publicly, so they must contain nothing secret.
func (p *process) relayConditions(ctx context.Context) {
	const logCommand = "journalctl -u unibus-authcallout"
	var auditDrops, lateDisconnects condition.Recent        // Observe reports whether a counter has risen within the last hour
	var pendingDisconnects, silentServers condition.Lasting // Observe returns how long a problem has lasted

	for tick.Pause(ctx, condition.RelayInterval) == nil {
		now := time.Now()
		var faults []bus.NodeFault
		addFault := func(code bus.FaultCode, problem, nextCommand string) {
			faults = append(faults, bus.NodeFault{Code: code, What: problem, Next: nextCommand})
		}

		if pendingDisconnects.Observe(p.enforcer.NumClosing() > 0, now) >= closingGrace {
			addFault(condition.DisconnectUnconfirmed, "connections that have lost access may still be open", logCommand)
		}
		if silent := p.enforcer.SilentServers(); silentServers.Observe(len(silent) > 0, now) >= silenceGrace {
			addFault(condition.ServerSilent, "its auth service cannot list the connections on "+strings.Join(silent, " and ")+
				", so revoked users may still be connected there", logCommand)
		}
		if lateDisconnects.Observe(p.enforcer.NumClosedLate(), now) {
			addFault(condition.DisconnectLate, "within the last hour, a connection stayed open after losing access", logCommand)
		}
		if auditDrops.Observe(p.audit.Dropped(), now) {
			addFault(condition.AuditIncomplete, "its auth service failed to write to the audit log within the last hour", "unibusctl audit verify")
		}
		if p.overload.IsOverloaded() {
			addFault(condition.LoginOverload, "too many clients are connecting at once, so logins may be delayed", "unibusctl conn problems")
		}

		if len(faults) > 0 {
			data, _ := json.Marshal(faults)                                  // strings never fail
			_ = p.ctrlConn.Publish(condition.RelaySubject(p.cfg.node), data) // a lost message is repeated
		}
	}
}
