package node

import (
	"context"
	"fmt"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/health/condition"
	"unibus.internal/internal/natsd/appstream"
	"unibus.internal/services/membership/internal/node/reporting"
)

// emptiedWarningTime is how long after a restart the node lists the streams that were emptied. The audit log keeps the record.
const emptiedWarningTime = time.Hour

// emptiedWatch reports the single-replica memory streams that the last restart of the local server has emptied.
//
// It needs no measurement from before the restart, because such a stream comes back with its original creation time. So
// it also works after a crash or a reboot, and for a stream that was created or filled just before the restart.
type emptiedWatch struct {
	cfg Config

	serverID  string
	startedAt time.Time
	// wasEmptied records how each memory stream first appeared on this server. A stream that is later scaled down to this node,
	// or moved here, first appears with several replicas.
	wasEmptied map[string]bool
}

// check returns a warning for each single-replica memory stream that the server's last restart emptied, for up to
// emptiedWarningTime after that restart. serverID identifies the run of the server that apps has just polled.
func (w *emptiedWatch) check(ctx context.Context, serverID string, apps *appCollector) []bus.NodeFault {
	// A new ID means that the server has restarted, so start over.
	if serverID != "" && serverID != w.serverID {
		ctx, cancel := context.WithTimeout(ctx, reporting.CheckTimeout)
		defer cancel()
		varz, err := w.cfg.Monitor.Varz(ctx)
		if err != nil { // the next measurement tries again
			return nil
		}
		*w = emptiedWatch{cfg: w.cfg, serverID: serverID, startedAt: varz.Start, wasEmptied: map[string]bool{}}
	}

	if w.cfg.Now().Sub(w.startedAt) >= emptiedWarningTime {
		return nil
	}
	if apps.lastPollSucceeded {
		w.recordNewStreams(apps.replicas)
	}

	var warnings []bus.NodeFault
	for _, r := range apps.replicas {
		if w.wasEmptied[r.FullName()] && r.Created.Before(w.startedAt) { // a stream that was recreated since the restart is a different one
			warnings = append(warnings, bus.NodeFault{
				Code: condition.MemoryStreamEmptied,
				What: fmt.Sprintf("%s emptied %s, a memory stream with one replica", w.describeRestart(), r.FullName()),
				Next: "unibusctl audit list --kind node",
			})
		}
	}

	if more := len(warnings) - reporting.MaxStreams; more > 0 {
		warnings = append(warnings[:reporting.MaxStreams], bus.NodeFault{
			Code: condition.MemoryStreamEmptied,
			What: fmt.Sprintf("%s emptied %d more of its memory streams", w.describeRestart(), more),
			Next: bus.Command("journalctl -u unibus-membership | grep emptied, on %s", w.cfg.Node),
		})
	}
	return warnings
}

// recordNewStreams decides, for each memory stream that it hasn't seen since the server started, whether the restart
// emptied it. It writes the emptied ones to the log and the audit log.
func (w *emptiedWatch) recordNewStreams(replicas []appstream.Replica) {
	var emptied []string
	for _, r := range replicas {
		name := r.FullName()
		if _, isKnown := w.wasEmptied[name]; isKnown || !r.Memory {
			continue
		}

		// A stream was emptied if it predates the restart, has no other replica, and has no message from before the
		// restart.
		hasOlderMessages := r.Messages > 0 && r.OldestAt.Before(w.startedAt)
		w.wasEmptied[name] = r.SingleReplica && r.Created.Before(w.startedAt) && !hasOlderMessages
		if w.wasEmptied[name] {
			emptied = append(emptied, name)
		}
	}

	if len(emptied) == 0 {
		return
	}
	w.cfg.Log.Warn("a restart of nats-server emptied memory streams that have one replica", "at", w.startedAt, "streams", emptied)
	w.cfg.Audit(bus.AuditEntry{
		Kind: bus.AuditNode, Action: "node.emptied", Result: "ok",
		Detail: fmt.Sprintf("%s: %s emptied %s", w.cfg.Node, w.describeRestart(), strings.Join(emptied, ", ")),
	})
}

func (w *emptiedWatch) describeRestart() string {
	return "the nats-server restart at " + w.startedAt.UTC().Format(time.RFC3339)
}
