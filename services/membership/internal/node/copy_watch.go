package node

import (
	"context"
	"encoding/json"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/copyprogress"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/internal/tick"
	"unibus.internal/services/membership/internal/node/reporting"
)

// This file measures the local server's progress while it copies replicas from the other nodes, and publishes that
// progress to them. The periodic stats are too slow for this: a node with a new disk becomes ready several seconds
// before it first collects stats.

const (
	// minCopyPause is the shortest pause between two measurements. An idle server isn't measured at all. During a
	// copy the pause is at least reporting.CheckInterval, because each measurement makes the server log a warning.
	minCopyPause = time.Second
	// copyPauseFactor is the ratio of the pause to the time that the last measurement took. It limits the load on
	// busy servers and links.
	copyPauseFactor = 3
	// copyCheckTimeout limits one measurement, which covers every stream on every server.
	copyCheckTimeout = 5 * time.Second
	// briefCopyTime is how long a copy must last before it is reported, unless the server has just started.
	// Applications cause brief copies whenever they scale or restore a small stream.
	briefCopyTime = 5 * time.Second
	// copyStallTimeout is how long a stalled copy is still reported as in progress. After that, the node's warning
	// about the failed replica takes over.
	copyStallTimeout = missingStreamTimeout + 3*reporting.StatsInterval
)

// copyMessage tells the other nodes about a node's copy progress. It is published on the stats subject. It is told
// apart from the stats by having no "node" field.
type copyMessage struct {
	Node     string            `json:"copy_of"`
	Progress *bus.CopyProgress `json:"progress"` // nil once the copy has finished
}

// progressReport is the latest known copy progress of one node.
type progressReport struct {
	progress *bus.CopyProgress // nil if the node isn't copying
	lastSeen time.Time
}

// copyWatch holds the copy progress of all nodes, including this one. Node.mu guards it.
type copyWatch struct {
	byNode           map[string]progressReport
	watchUntil       time.Time // measure the local server until this time, even if it isn't copying
	advancedAt       time.Time // when the local server last copied a message
	measuredServerID string    // the local server's ID at the last measurement; each restart changes the ID
}

// copyTracker follows one server's copy across measurements. The zero value is ready for use.
type copyTracker struct {
	progress   copyprogress.Progress
	beganAt    time.Time // zero while the server isn't copying
	advancedAt time.Time
}

// observe updates t with a new measurement, and returns node's progress in copying replicas from its peers. It
// returns nil if the node isn't copying, or has made no progress for copyStallTimeout.
func (t *copyTracker) observe(
	node string, positions copyprogress.Positions, faults []sys.StoreFault, now time.Time,
) *bus.CopyProgress {
	copyingStreams, progress := positions.Measure(node, faults)
	if len(copyingStreams) == 0 {
		*t = copyTracker{}
		return nil
	}
	if t.beganAt.IsZero() {
		t.beganAt = now
	}

	server := positions[node]
	for _, name := range copyingStreams {
		if t.progress.Advances(copyprogress.ReplicaID{Node: node, Stream: name}, server.ID, server.Replicas[name].LastSeq) {
			t.advancedAt = now
		}
	}

	if min(now.Sub(t.beganAt), now.Sub(t.advancedAt)) >= copyStallTimeout { // neither the start of the copy nor its last progress is recent
		return nil
	}
	return &progress
}

// isTooNewToReport reports whether the current copy is too recent to report. A copy that begins soon after the server
// connected is always reported.
func (t *copyTracker) isTooNewToReport(connectedAt, now time.Time) bool {
	return t.beganAt.Sub(connectedAt) >= missingStreamTimeout && now.Sub(t.beganAt) < briefCopyTime
}

// expectCopy makes watchCopy measure the local server for a while, because it may be about to copy replicas.
func (n *Node) expectCopy() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.copying.watchUntil = n.cfg.Now().Add(missingStreamTimeout)
}

// expectCopyIfReported calls expectCopy if the server's faults say that it is copying a replica.
func (n *Node) expectCopyIfReported(faults []sys.StoreFault) {
	if slices.ContainsFunc(faults, func(f sys.StoreFault) bool { return f.Kind == sys.FaultCopying }) {
		n.expectCopy()
	}
}

// isCopyAdvancing reports whether the local server has copied any messages within the last reporting.StatsInterval.
func (n *Node) isCopyAdvancing() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.cfg.Now().Sub(n.copying.advancedAt) < reporting.StatsInterval
}

// watchCopy tracks the local nats-server's progress in copying replicas from its peers, until ctx is canceled. It
// measures the server only while a copy is running or likely: after a restart, or after a call to expectCopy.
func (n *Node) watchCopy(ctx context.Context) {
	var tracker copyTracker
	var connectedAt time.Time
	serverID := ""

	for pause := time.Duration(0); tick.Pause(ctx, pause) == nil; {
		began := time.Now()

		// The server gets a new ID each time it starts.
		if currentID := n.cfg.Conn.ConnectedServerId(); currentID != serverID {
			serverID = currentID
			connectedAt = n.cfg.Now()
			n.expectCopy()
		}

		n.mu.Lock()
		isCopying := n.copying.byNode[n.cfg.Node].progress != nil
		shouldMeasure := isCopying || // a copy is being reported
			tracker.isTooNewToReport(connectedAt, n.cfg.Now()) || // a copy has begun, and will be reported if it lasts
			n.cfg.Now().Before(n.copying.watchUntil) // a copy is expected
		if !shouldMeasure {
			// After a restart, the node is shown as "starting" until measuredServerID matches its server. A successful
			// measurement sets that field. If all of them have timed out and no more will follow, set it here, or the
			// node would be shown as starting forever.
			n.copying.measuredServerID = serverID
		}
		n.mu.Unlock()

		if shouldMeasure {
			n.measureCopy(ctx, &tracker, serverID, connectedAt)
		}

		// Pause for a multiple of the time that this pass took, to limit the load on a slow server. The time counts
		// only up to reporting.CheckTimeout, and the pause is at least minCopyPause.
		pause = max(minCopyPause, copyPauseFactor*min(time.Since(began), reporting.CheckTimeout))

		// During a copy, each measurement makes the server log a warning, so measure less often.
		if isCopying {
			pause = max(pause, reporting.CheckInterval)
		}
	}
}

// measureCopy measures the local server's progress in copying replicas, stores it, and tells the other nodes.
func (n *Node) measureCopy(ctx context.Context, tracker *copyTracker, serverID string, connectedAt time.Time) {
	positions, faults, ok := n.fetchCopyState(ctx)
	if !ok {
		// Servers often time out during a copy, so don't assume that the copy has finished.
		n.republishCopyProgress()
		return
	}

	now := n.cfg.Now()
	progress := tracker.observe(n.cfg.Node, positions, faults, now)
	if tracker.isTooNewToReport(connectedAt, now) {
		progress = nil // not worth reporting yet
	}

	// Publish during a copy, and once more when it finishes.
	n.mu.Lock()
	shouldPublish := progress != nil || n.copyProgressLocked(n.cfg.Node, now) != nil
	n.copying.byNode[n.cfg.Node] = progressReport{progress, now}
	n.copying.advancedAt = tracker.advancedAt
	n.copying.measuredServerID = serverID
	n.mu.Unlock()

	if shouldPublish {
		n.publishOnStatsSubject(copyMessage{n.cfg.Node, progress})
	}
}

// republishCopyProgress renews this node's last known copy progress, so that it doesn't expire here or on the
// other nodes.
func (n *Node) republishCopyProgress() {
	n.mu.Lock()
	progress := n.copying.byNode[n.cfg.Node].progress
	n.copying.byNode[n.cfg.Node] = progressReport{progress, n.cfg.Now()}
	n.mu.Unlock()

	if progress != nil {
		n.publishOnStatsSubject(copyMessage{n.cfg.Node, progress})
	}
}

// fetchCopyState returns the local server's storage faults, and how much of each stream every server has. ok is
// false if too few servers responded to measure the local server's progress in copying replicas.
func (n *Node) fetchCopyState(ctx context.Context) (positions copyprogress.Positions, faults []sys.StoreFault, ok bool) {
	ctx, cancel := context.WithTimeout(ctx, copyCheckTimeout)
	defer cancel()

	faults, err := n.cfg.Monitor.StoreFaults(ctx, "" /* all accounts */)
	if err != nil {
		return nil, nil, false
	}
	appFaults, err := n.cfg.Monitor.AppFaults(ctx)
	faults = append(faults, appFaults...)
	if err != nil || len(faults) == 0 {
		// A server without faults isn't copying, so the positions aren't needed.
		return nil, nil, err == nil
	}

	// On error, Read omits the servers that failed. This server and one other are enough.
	positions, _ = copyprogress.Read(ctx, sys.AppSurvey{Conn: n.cfg.Conn, Nodes: n.responsiveNodes()})
	_, hasLocal := positions[n.cfg.Node]
	return positions, faults, hasLocal && len(positions) > 1
}

// responsiveNodes returns the names of this node and of the nodes that it has heard from recently.
func (n *Node) responsiveNodes() (names []string) {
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

// recordCopyProgress stores the progress in a copyMessage from another node. It returns false if data is some
// other kind of message.
func (n *Node) recordCopyProgress(data []byte) bool {
	var message copyMessage
	if json.Unmarshal(data, &message) != nil || message.Node == "" {
		return false
	}

	n.mu.Lock()
	defer n.mu.Unlock()
	if message.Node != n.cfg.Node {
		n.copying.byNode[message.Node] = progressReport{message.Progress, n.cfg.Now()}
	}
	return true
}

// copyProgressLocked returns a node's progress in copying replicas from its peers. It returns nil if the node
// isn't copying, or if its last report has expired.
func (n *Node) copyProgressLocked(node string, now time.Time) *bus.CopyProgress {
	report := n.copying.byNode[node]
	if report.progress == nil || now.Sub(report.lastSeen) >= reporting.StatsTTL {
		return nil
	}
	return new(*report.progress)
}

// setCopyStatusLocked fills in c.Starting and c.Copying, which show whether a node is still copying stream
// replicas from its peers. localServerID is the current ID of this node's nats-server.
func (n *Node) setCopyStatusLocked(c *bus.ClusterNode, localServerID string, now time.Time) {
	// After its server restarts, this node is "starting" until it has measured what the server needs to copy.
	c.Starting = c.Node == n.cfg.Node && n.copying.measuredServerID != localServerID
	if c.Status == bus.NodeUnresponsive {
		return
	}

	c.Copying = n.copyProgressLocked(c.Node, now)
	if c.Copying != nil {
		// Also add a warning, for scripts that don't read the Copying field.
		c.Warnings = append(c.Warnings, c.Copying.Warning())
	}
}
