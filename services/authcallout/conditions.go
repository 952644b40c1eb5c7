package main

import (
	"context"
	"encoding/json"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
	"unibus.internal/internal/condition"
)

// closingGrace is how long connections may wait to be closed before that is reported. It matches the alert UnibusClosingUnproven.
const closingGrace = 30 * time.Second

// silenceGrace is how long a server may be silent before that is reported. It matches the alert UnibusServerSilent.
const silenceGrace = 2 * time.Minute

// relayConditions sends this service's problems to the node's membership service until ctx ends. The messages become public.
func (p *process) relayConditions(ctx context.Context) {
	const logCommand = "journalctl -u unibus-authcallout"
	var dropped, late condition.Recent
	var closing, silence condition.Lasting
	for stream.Pause(ctx, condition.RelayInterval) == nil {
		now := time.Now()
		var faults []bus.NodeFault
		add := func(code bus.FaultCode, what, next string) {
			faults = append(faults, bus.NodeFault{Code: code, What: what, Next: next})
		}
		if closing.Observe(p.enforcer.NumClosing() > 0, now) >= closingGrace {
			add(condition.DisconnectUnconfirmed, "connections that have lost access may still be open", logCommand)
		}
		if silent := p.enforcer.SilentServers(); silence.Observe(len(silent) > 0, now) >= silenceGrace {
			add(condition.ServerSilent, "its auth service cannot list the connections on "+strings.Join(silent, " and ")+
				", so revoked users may still be connected there", logCommand)
		}
		if late.Observe(p.enforcer.NumClosedLate(), now) {
			add(condition.DisconnectLate, "within the last hour, a connection stayed open after losing access", logCommand)
		}
		if dropped.Observe(p.audit.Dropped(), now) {
			add(condition.AuditIncomplete, "its auth service failed to write to the audit log within the last hour", "unibusctl audit verify")
		}
		if p.overload.IsOverloaded() {
			add(condition.LoginOverload, "too many clients are connecting at once, so logins may be delayed", "unibusctl conn problems")
		}
		if len(faults) > 0 {
			data, _ := json.Marshal(faults)                                  // strings never fail
			_ = p.ctrlConn.Publish(condition.RelaySubject(p.cfg.node), data) // a lost message is repeated
		}
	}
}
