package node

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
	"unibus.internal/services/membership/internal/emptystart"
	"unibus.internal/services/membership/internal/storecheck"
)

// This file supplies package emptystart with facts, and turns its decision into an order, a restart and a warning.

const (
	// emptyStartInterval is the pause between two readings of the suspects. A consumer can skip messages meanwhile.
	emptyStartInterval = 250 * time.Millisecond
	// emptyStartPauseFactor makes that pause longer than a reading took, because programs choose how much there is to read.
	emptyStartPauseFactor = 4
	// emptyStartTimeout limits one reading. A server that makes hundreds of streams responds slowly.
	emptyStartTimeout = 10 * time.Second
)

// emptyStartReport is the part of a health report that says whether the node can be the source of a new replica.
type emptyStartReport struct {
	At        time.Time `json:"at,omitzero"`
	HasDoubts bool      `json:"doubts,omitempty"`
}

// emptyStartState is the newest result of followEmptyStart. Node.mu guards it.
type emptyStartState struct {
	emptystart.Decision
	order     *storecheck.EmptyStartOrder // nil before the first decision; never modified
	hasDoubts bool                        // about a stream that another node could replace
}

// emptyStartRun is what followEmptyStart remembers during one run of the server.
type emptyStartRun struct {
	emptystart.Tracker
	serverID string
	start    storecheck.EmptyStart
	whole    []string

	servingSince, listedAt time.Time
	nextStepDown           time.Time
}

// followEmptyStart looks after the interest streams of a node that has begun with an empty store, until ctx ends.
func (n *Node) followEmptyStart(ctx context.Context) {
	var run emptyStartRun
	for pause := emptyStartInterval; stream.Pause(ctx, pause) == nil; {
		n.mu.Lock()
		start := n.storeReport.EmptyStart
		if !start.IsPending() {
			n.emptyStart = emptyStartState{}
		}
		n.mu.Unlock()
		serverID := n.cfg.Conn.ConnectedServerId()
		if pause = recoveryInterval; !start.IsPending() || serverID == "" {
			continue
		}
		began := n.cfg.Now()
		run.follow(serverID, *start, began)
		reading, cancel := context.WithTimeout(ctx, emptyStartTimeout)
		err := run.Refresh(reading, n.cfg.Monitor, cmp.Or(start.At, began), began) // runChecks reports an unresponsive server
		cancel()
		pause = min(max(emptyStartInterval, emptyStartPauseFactor*n.cfg.Now().Sub(began)), checkInterval)
		n.decideEmptyStart(&run)
		if err == nil && began.After(run.nextStepDown) && n.stepDownSuspects(ctx, run.Suspects) != nil {
			run.nextStepDown = n.cfg.Now().Add(checkInterval) // each attempt adds a login to the audit log
		}
	}
}

// follow forgets what was known about another run of the server, or about other files.
func (r *emptyStartRun) follow(serverID string, start storecheck.EmptyStart, now time.Time) {
	if serverID != r.serverID {
		*r = emptyStartRun{serverID: serverID, servingSince: now}
	}
	if !start.At.Equal(r.start.At) || start.Replacements != r.start.Replacements {
		r.Relist()
		*r = emptyStartRun{Tracker: r.Tracker, serverID: serverID, servingSince: now}
	}
	r.start = start
}

func (n *Node) decideEmptyStart(run *emptyStartRun) {
	now := n.cfg.Now()
	isKnownServer := storecheck.IsKnownServer(n.cfg.Conn.ConnectedServerVersion())
	n.mu.Lock()
	defer n.mu.Unlock()
	if run.IsListed && run.listedAt.IsZero() {
		run.listedAt = now
		if len(run.Suspects) > 0 {
			delete(n.accounts.counts, n.cfg.Node) // the earlier ones may be those of replaced files
		}
	}
	f, hasNewerPeer := n.describePeersLocked(run.start.At, now)
	if !f.PeersServe || !run.HasJoined { // no program can cause either
		run.servingSince = now
	}
	f.IsListed = run.IsListed
	f.Waited = now.Sub(run.servingSince)
	f.Compared = min(f.Waited, now.Sub(run.listedAt))
	f.IsRequested = now.Sub(run.start.RequestedAt) < storecheck.EmptyStartOrderTTL
	f.HasRestarted = run.start.Replacements > 0
	f.CanRestart = len(n.cfg.ServerCommand) > 0 && isKnownServer && !run.start.At.IsZero()
	f.HasOnlyCopyInMemory = n.accounts.hasOnlyCopyInMemory
	isStopping := f.IsRequested || strings.HasSuffix(n.outOfService, restartAfterEmptyStartText)
	if n.emptyStart.Replaces && isStopping && f.PeersServe && run.IsListed && n.emptyStart.order.Answers(&run.start) {
		return // a server that stops closes its streams, which would change the order
	}
	replace, hasDoubts := n.judgeSuspectsLocked(run, &f, now)
	d := emptystart.Decide(f)
	order := &storecheck.EmptyStartOrder{At: run.start.At, Replacements: run.start.Replacements, Finish: d.Status == nil}
	order.DropsFiles = order.Finish && f.PeersServe && !hasNewerPeer
	if d.Replaces {
		order.Replace = replace
		order.Whole = slices.Clone(run.whole)
		order.Given = now.UTC().Truncate(statsInterval) // each new order wakes the store check
	}
	n.logEmptyStart(n.emptyStart.Status, d.Status)
	n.emptyStart = emptyStartState{Decision: d, order: order, hasDoubts: hasDoubts}
}

// describePeersLocked returns the facts about the other nodes, and whether one of them has begun empty after this one.
func (n *Node) describePeersLocked(began, now time.Time) (f emptystart.Facts, hasNewerPeer bool) {
	f.Node = n.cfg.Node
	serving := 0
	for _, p := range n.allNodes {
		if p.Node == n.cfg.Node || now.Sub(p.lastSeen) >= reportTTL {
			continue
		}
		if p.Able && peerStatus(p, now) == bus.NodeServing {
			serving++
		}
		start := n.recovery.peers[p.Node].EmptyStart
		if start == nil {
			f.HasOlderPeer = true
			continue
		}
		hasNewerPeer = hasNewerPeer || start.At.After(began)
		f.HasEmptyPeer = f.HasEmptyPeer || start.HasDoubts || hasNewerPeer
	}
	f.PeersServe = serving >= minServingPeers
	return f, hasNewerPeer
}

// judgeSuspectsLocked drops the suspects that are whole, adds the verdicts about the others to f, and returns the Raft groups of
// those that can be replaced.
func (n *Node) judgeSuspectsLocked(run *emptyStartRun, f *emptystart.Facts, now time.Time) (replace map[string]string, hasDoubts bool) {
	f.Verdicts = map[emptystart.Verdict]int{}
	if !run.IsListed {
		f.Verdicts[emptystart.Undecided] = len(run.Suspects)
		return nil, true
	}
	replace = map[string]string{}
	var bytes uint64
	for id, s := range run.Suspects {
		c := n.compareSuspectLocked(s, now)
		c.IsPrepared = s.IsReplaceable() && slices.Contains(run.start.Prepared, id)
		verdict := emptystart.Judge(s, c, f.IsRequested)
		if verdict == emptystart.Whole {
			run.whole = append(run.whole, id)
			delete(run.Suspects, id)
			continue
		}
		f.Verdicts[verdict]++
		hasDoubts = hasDoubts || s.IsReplaceable()
		if verdict == emptystart.Replace {
			replace[id] = s.Group.Name
			bytes += s.State.Bytes
		}
	}
	own := n.stats[n.cfg.Node]
	f.HasSpace = own != nil && own.Space.Free > 2*bytes // the other streams grow too
	return replace, hasDoubts
}

func (n *Node) logEmptyStart(was, is *emptystart.Status) {
	wasWarning := was != nil && was.IsWarning
	switch {
	case is == nil && wasWarning:
		n.cfg.Log.Info("this node's interest streams are whole")
	case is != nil && is.IsWarning && (!wasWarning || *was != *is):
		n.cfg.Log.Warn("this node's interest streams may lack messages", "state", is.What, "next", is.Next)
	}
}

// emptyStartLocked returns the newest result, or the first state of an empty start about which nothing has been decided.
func (n *Node) emptyStartLocked() emptyStartState {
	switch start := n.storeReport.EmptyStart; {
	case !start.IsPending():
		return emptyStartState{}
	case n.emptyStart.order.Answers(start):
		return n.emptyStart
	}
	return emptyStartState{Decision: emptystart.Decide(emptystart.Facts{}), hasDoubts: true}
}

// EmptyStart returns why this node's interest streams may lack messages, or nil.
func (n *Node) EmptyStart() *emptystart.Status {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.emptyStartLocked().Status
}

func (n *Node) emptyStartReportLocked() *emptyStartReport {
	if start := n.storeReport.EmptyStart; start != nil {
		return &emptyStartReport{At: start.At, HasDoubts: n.emptyStartLocked().hasDoubts}
	}
	return &emptyStartReport{}
}

// planEmptyStartLocked adds the warning and the restart for an empty start, and returns its order, which may be nil.
func (n *Node) planEmptyStartLocked() *storecheck.EmptyStartOrder {
	e := n.emptyStartLocked()
	r := &n.recovery
	if e.Status != nil && e.Status.IsWarning {
		r.warnings = append(r.warnings, bus.NodeFault{What: e.Status.What, Next: e.Status.Next})
	}
	if e.Restarts {
		reason := restartReason{storecheck.InterestStreams, storecheck.Replace, e.order.At.UnixNano()}
		r.needs = append(r.needs, restartNeed{restartReason: reason, needsPermit: true})
	}
	return e.order
}
