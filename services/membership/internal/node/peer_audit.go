package node

import (
	"cmp"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
)

// This file writes the outages of the nodes to the audit log.

// auditPeerChanges writes the failures and recoveries of peers to the audit log. Every node tracks them, but only the
// first working node in name order writes the entry, to avoid duplicates.
func (n *Node) auditPeerChanges(input healthInput) {
	if !input.operational {
		n.disconnectedAt = input.now
	}

	for _, p := range input.peers {
		status := peerStatus(p, input.now)
		if status == bus.NodeUnavailable { // it may just be starting
			continue
		}

		wasFailed := n.auditedStatus[p.Node] != ""
		isFailed := status != bus.NodeServing
		if isFailed == wasFailed {
			continue
		}

		entry := bus.AuditEntry{Kind: bus.AuditNode, Action: "node.back", Result: "ok", Detail: p.Node + " serves again"}
		if isFailed {
			n.auditedStatus[p.Node] = status
			entry.Action = "node.failed"
			entry.Result = "failed"
			entry.Detail = p.Node + ": " + statusReason(p, status)
		} else {
			delete(n.auditedStatus, p.Node)
		}

		// Leave the entry to a healthy (Able) peer whose name sorts earlier. The peer that the entry is about doesn't
		// count, because a node doesn't track itself.
		isEarlierWriter := func(other peer) bool {
			return other.Node != p.Node && other.Node < n.cfg.Node && other.Able && input.isFresh(other)
		}
		wasLocalOutage := !isFailed && input.now.Sub(n.disconnectedAt) < silenceTimeout // the peer only seemed to be down
		if input.operational && !wasLocalOutage && !slices.ContainsFunc(input.peers, isEarlierWriter) {
			n.cfg.Audit(entry)
		}
	}
}

// auditRestart writes to the audit log why this node restarted its server. Its peers can't do that, because all they
// know about a frozen server is that its reports stopped.
//
// It is called with every health report of this node (local), and works across calls. While the server is stopped, it
// saves the reason. Once the node is serving again with a new server, it writes the entry. currentServerID is a
// function because the call blocks while a connection is being made, so it is made only when the node is serving.
func (n *Node) auditRestart(local protocol.NodeReport, currentServerID func() string) {
	// The supervisor forgets the reason once the server responds again, so keep a copy until it has been logged.
	n.pendingStopReason = cmp.Or(n.supervisor.stopReason, n.pendingStopReason)

	// Able means healthy, Away means out of service, and Why is the reason why the node isn't ready.
	if isServing := local.Able && !local.Away && local.Why == ""; !isServing {
		return
	}

	serverID := currentServerID()
	if serverID == "" {
		return
	}

	// Each start gives the server a new ID. Use that to detect the restart, because a quick one can fall between two
	// health checks.
	if n.pendingStopReason != "" && serverID != n.lastServingServerID {
		n.cfg.Audit(bus.AuditEntry{Kind: bus.AuditNode, Action: "node.restarted", Result: "ok", Detail: n.cfg.Node + ": " + n.pendingStopReason})
	}
	n.pendingStopReason = ""
	n.lastServingServerID = serverID
}
