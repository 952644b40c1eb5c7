package node

import (
	"context"
	"encoding/json"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
	"unibus.internal/bus/sys"
	"unibus.internal/internal/copying"
)

// This file measures how far the local server is with copying replicas, and tells the other nodes. The stats would be too slow for
// that: a node with a new disk is ready seconds before it first measures them.

const (
	// copyInterval is the shortest pause between two measurements. At rest there are none. During a copy it is checkInterval, because
	// the server logs a warning for each.
	copyInterval = time.Second
	// copyPauseFactor is how many times longer than a measurement the next pause is, to spare busy servers and links.
	copyPauseFactor = 3
	// copyCheckTimeout limits one measurement, which covers every stream of every server.
	copyCheckTimeout = 5 * time.Second
	// briefCopyTime is how long a copy must have lasted to be reported, unless its server has just started. Programs cause brief ones
	// whenever they scale or restore a small stream.
	briefCopyTime = 5 * time.Second
	// copyStallTimeout is how long a copy that stands still is reported. By then the node warns that the replica does not work.
	copyStallTimeout = missingStreamTimeout + 3*statsInterval
)

// copyMessage is a node's message about its copy. It uses the subject of the stats, but lacks the field "node", so earlier releases
// ignore it.
type copyMessage struct {
	Node     string            `json:"copy_of"`
	Progress *bus.CopyProgress `json:"progress"` // nil once the copy has ended
}

type peerCopy struct {
	progress *bus.CopyProgress
	lastSeen time.Time
}

// copyWatch is what a node knows about copies. Node.mu guards it.
type copyWatch struct {
	byNode         map[string]peerCopy
	watchUntil     time.Time // the server is measured until then, and for as long as it copies
	advancedAt     time.Time // when a replica that it copies has last got messages
	measuredServer string    // the ID of the server that was last measured, which changes with each start
}

// copyTracker follows one server's copy from measurement to measurement. The zero value is ready for use.
type copyTracker struct {
	progress   copying.Progress
	beganAt    time.Time // zero while the server copies nothing
	advancedAt time.Time
}

// observe returns how far a node's copy is, or nil if it has none that has lately begun or advanced.
func (t *copyTracker) observe(node string, positions copying.Positions, faults []sys.StoreFault, now time.Time) *bus.CopyProgress {
	streams, progress := positions.Measure(node, faults)
	if len(streams) == 0 {
		*t = copyTracker{}
		return nil
	}
	if t.beganAt.IsZero() {
		t.beganAt = now
	}
	own := positions[node]
	for _, name := range streams {
		if t.progress.Advances(copying.ReplicaID{Node: node, Stream: name}, own.ID, own.Replicas[name].LastSeq) {
			t.advancedAt = now
		}
	}
	if min(now.Sub(t.beganAt), now.Sub(t.advancedAt)) >= copyStallTimeout {
		return nil
	}
	return &progress
}

// isBrief reports whether a copy has only just begun, on a server that has long been connected.
func (t *copyTracker) isBrief(connectedAt, now time.Time) bool {
	return t.beganAt.Sub(connectedAt) >= missingStreamTimeout && now.Sub(t.beganAt) < briefCopyTime
}

// expectCopy makes watchCopy measure for a while.
func (n *Node) expectCopy() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.copying.watchUntil = n.cfg.Now().Add(missingStreamTimeout)
}

// expectCopyIfAny is expectCopy, if the server says that it copies.
func (n *Node) expectCopyIfAny(faults []sys.StoreFault) {
	if slices.ContainsFunc(faults, func(f sys.StoreFault) bool { return f.Kind == sys.FaultCopying }) {
		n.expectCopy()
	}
}

// isCopyAdvancing reports whether any replica that the server copies has got messages since the last stats.
func (n *Node) isCopyAdvancing() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.cfg.Now().Sub(n.copying.advancedAt) < statsInterval
}

// watchCopy measures the server after each of its starts, after expectCopy, and while it copies.
func (n *Node) watchCopy(ctx context.Context) {
	var tracker copyTracker
	var connectedAt time.Time
	server := ""
	for pause := time.Duration(0); stream.Pause(ctx, pause) == nil; {
		began := time.Now()
		if current := n.cfg.Conn.ConnectedServerId(); current != server {
			server = current
			connectedAt = n.cfg.Now()
			n.expectCopy()
		}
		n.mu.Lock()
		isCopying := n.copying.byNode[n.cfg.Node].progress != nil
		isDue := isCopying || tracker.isBrief(connectedAt, n.cfg.Now()) || n.cfg.Now().Before(n.copying.watchUntil)
		if !isDue { // the server may never have answered in time, and must not count as starting for ever
			n.copying.measuredServer = server
		}
		n.mu.Unlock()
		if isDue {
			n.measureCopy(ctx, &tracker, server, connectedAt)
		}
		pause = max(copyInterval, copyPauseFactor*min(time.Since(began), checkTimeout))
		if isCopying {
			pause = max(pause, checkInterval)
		}
	}
}

// measureCopy measures once. If the servers do not answer in time, which a copy makes likely, it repeats the earlier result: a copy has
// ended only when it was seen to.
func (n *Node) measureCopy(ctx context.Context, tracker *copyTracker, server string, connectedAt time.Time) {
	positions, faults, isComplete := n.readCopy(ctx)
	if !isComplete {
		n.repeatCopy()
		return
	}
	now := n.cfg.Now()
	progress := tracker.observe(n.cfg.Node, positions, faults, now)
	if tracker.isBrief(connectedAt, now) {
		progress = nil
	}
	n.mu.Lock()
	isNews := progress != nil || n.copyOfLocked(n.cfg.Node, now) != nil
	n.copying.byNode[n.cfg.Node] = peerCopy{progress, now}
	n.copying.advancedAt = tracker.advancedAt
	n.copying.measuredServer = server
	n.mu.Unlock()
	if isNews {
		n.publishCopy(progress)
	}
}

// repeatCopy keeps the last result of this node from expiring, here and on the other nodes.
func (n *Node) repeatCopy() {
	n.mu.Lock()
	progress := n.copying.byNode[n.cfg.Node].progress
	n.copying.byNode[n.cfg.Node] = peerCopy{progress, n.cfg.Now()}
	n.mu.Unlock()
	if progress != nil {
		n.publishCopy(progress)
	}
}

func (n *Node) publishCopy(progress *bus.CopyProgress) {
	if data, err := json.Marshal(copyMessage{n.cfg.Node, progress}); err == nil {
		_ = n.cfg.Conn.Publish(bus.NodeSubject(n.cfg.Node)+statsSubjectSuffix, data) // a lost message is repeated, or expires
	}
}

// readCopy returns the faults of the local server, and if it has any, the positions of all servers.
func (n *Node) readCopy(ctx context.Context) (positions copying.Positions, faults []sys.StoreFault, isComplete bool) {
	ctx, cancel := context.WithTimeout(ctx, copyCheckTimeout)
	defer cancel()
	faults, err := n.cfg.Monitor.StoreFaults(ctx, "")
	if err != nil {
		return nil, nil, false
	}
	ofAccounts, err := n.cfg.Monitor.AppFaults(ctx)
	faults = append(faults, ofAccounts...)
	if err != nil || len(faults) == 0 {
		return nil, nil, err == nil
	}
	positions, _ = copying.Read(ctx, sys.AppSurvey{Conn: n.cfg.Conn, Nodes: n.reportingNodes()}) // an error leaves servers out
	_, hasOwn := positions[n.cfg.Node]
	return positions, faults, hasOwn && len(positions) > 1
}

// reportingNodes returns this node and those that it has lately heard.
func (n *Node) reportingNodes() (names []string) {
	now := n.cfg.Now()
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, p := range n.allNodes {
		if peerStatus(p, now) != bus.NodeUnresponsive {
			names = append(names, p.Node)
		}
	}
	return names
}

// recordCopy stores what another node has published about its copy. It reports false if the message is of another kind.
func (n *Node) recordCopy(data []byte) bool {
	var message copyMessage
	if json.Unmarshal(data, &message) != nil || message.Node == "" {
		return false
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if message.Node != n.cfg.Node {
		n.copying.byNode[message.Node] = peerCopy{message.Progress, n.cfg.Now()}
	}
	return true
}

// copyOfLocked returns how far a node is with its copy, or nil if it has not lately reported one.
func (n *Node) copyOfLocked(node string, now time.Time) *bus.CopyProgress {
	known := n.copying.byNode[node]
	if known.progress == nil || now.Sub(known.lastSeen) >= 2*statsInterval {
		return nil
	}
	return new(*known.progress)
}

// addCopyLocked adds a node's copy to its description. The warning is for programs, and earlier releases, that know no other field.
// server is the ID of the local one.
func (n *Node) addCopyLocked(c *bus.ClusterNode, server string, now time.Time) {
	c.Starting = c.Node == n.cfg.Node && n.copying.measuredServer != server
	if c.Status == bus.NodeUnresponsive {
		return
	}
	if c.Copying = n.copyOfLocked(c.Node, now); c.Copying != nil {
		c.Warnings = append(c.Warnings, c.Copying.Warning())
	}
}
