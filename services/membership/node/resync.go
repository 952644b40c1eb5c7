package node

import (
	"context"
	"maps"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
	"unibus.internal/internal/condition"
	"unibus.internal/services/membership/internal/storecheck"
	"unibus.internal/services/membership/internal/suspect"
)

// This file supplies package suspect with facts, and turns its decision into an order and a restart.

const (
	// suspectPollInterval is the pause between two readings of the suspects. A consumer can skip messages meanwhile.
	suspectPollInterval = 250 * time.Millisecond
	// pollPauseFactor makes a pause longer than a reading took, because programs choose how much there is to read.
	pollPauseFactor = 4
	// pollTimeout limits one reading. A server that makes hundreds of streams responds slowly.
	pollTimeout = 10 * time.Second
	// newWaitAfter is the time after which a further short replica makes the gate wait anew, although others are still in doubt.
	newWaitAfter = 10 * time.Minute
	// maxReportedSuspects is how many streams a health report names. The other nodes compare the counts of the rest themselves.
	maxReportedSuspects = 500
)

// emptyStartReport is the part of a health report that says whether the node can be the source of a new replica.
type emptyStartReport struct {
	At        time.Time `json:"at,omitzero"`
	HasDoubts bool      `json:"doubts,omitempty"`
}

// resyncState is what a node knows about its replicas that may lack messages. Node.mu guards it.
type resyncState struct {
	replicas map[string]suspect.Replica // those of this node that are counted, by suspect.Key

	rejoinedAt       time.Time // when this node or another was last seen to return
	comparedRejoinAt time.Time // the returnedAt after which all replicas have been compared

	resyncResult
}

func (s *resyncState) isComparing() bool { return !s.comparedRejoinAt.Equal(s.rejoinedAt) }

// resyncResult is the newest result of monitorSuspects. Its lists are only ever replaced.
type resyncResult struct {
	suspect.Decision
	order    *storecheck.ResyncOrder // nil before the first decision
	warnings []bus.NodeFault

	suspectIDs []string            // the streams whose replica is short, or is being copied again
	successors map[string][]string // by stream that this node should not lead: the nodes that should, the best first

	hasEmptyStartSuspects bool // about a stream that another node could replace
}

// isResyncing reports whether the node expects to end its doubts by itself.
func (r resyncResult) isResyncing() bool { return r.Status != nil && r.Status.BlocksRestarts }

func (r resyncResult) warnsOfResync() bool { return r.isResyncing() && r.Status.IsWarning }

// comparisonFindings is what one survey has found.
type comparisonFindings struct {
	comparisons map[string]suspect.Comparison // of the suspects and of the streams that differ, by ID
	warnings    []bus.NodeFault
	isUnsettled bool
}

// suspectMonitor is what monitorSuspects remembers.
type suspectMonitor struct {
	suspect.Tracker
	serverID        string
	connectedAt     time.Time
	store           storecheck.ResyncState
	completeStreams []string

	countsVersion int
	differing     map[string]time.Time      // by ID: since when its counts differ
	streams       map[string]suspect.Stream // by ID: the newest reading of the accounts that have suspects or differences
	polledAt      time.Time

	rejoin       suspect.RejoinCheck
	skipDetector suspect.SkipDetector
	skips        []storecheck.Skip
	peerHadLoss  map[string]bool // by ID: another replica has been short since all were last equal

	previousSuspectCount                           int
	waitBeganAt, peersServingSince, peersDownSince time.Time
	listedAt, nextStepDownAt                       time.Time
}

// monitorSuspects finds and repairs the replicas that may lack messages, until ctx ends.
func (n *Node) monitorSuspects(ctx context.Context) {
	run := suspectMonitor{peerHadLoss: map[string]bool{}}
	for pause := suspectPollInterval; stream.Pause(ctx, pause) == nil; {
		pause = recoveryInterval
		serverID := n.cfg.Conn.ConnectedServerId()
		if serverID == "" {
			continue
		}
		began := n.cfg.Now()
		isUrgent, isReadingDue := n.preparePoll(&run, serverID, began)
		var err error
		if isReadingDue {
			err = run.pollStreams(ctx, n, began)
		}
		if isUrgent {
			pause = min(max(suspectPollInterval, pollPauseFactor*n.cfg.Now().Sub(began)), checkInterval)
		}
		n.decideResync(&run)
		if isReadingDue && err == nil && began.After(run.nextStepDownAt) && n.stepDownSuspects(ctx, &run) != nil {
			run.nextStepDownAt = n.cfg.Now().Add(checkInterval) // each attempt adds a login to the audit log
		}
	}
}

// preparePoll brings the run up to date with the server, the store and the counts.
func (n *Node) preparePoll(run *suspectMonitor, serverID string, now time.Time) (isUrgent, isReadingDue bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if serverID != run.serverID {
		n.counts.Forget(n.cfg.Node) // they may be those of replaced files
		n.resync.rejoinedAt = now
		wake(n.roundDue)
	}
	run.resetIfChanged(serverID, n.storeReport.Resync.OrDefault(), now)
	if run.countsVersion != n.counts.Version {
		run.countsVersion = n.counts.Version
		run.differing = n.differingStreamsLocked(run.differing, now)
	}
	isUrgent = len(run.Suspects) > 0 || run.store.IsResyncing() || n.needsRoundsLocked()
	isUnread := func(id string) bool { _, wasRead := run.streams[id]; return !wasRead }
	return isUrgent, isUrgent || now.Sub(run.polledAt) >= statsInterval || slices.ContainsFunc(run.watchedStreams(), isUnread)
}

// resetIfChanged forgets what was known about another run of the server, or about other files.
func (r *suspectMonitor) resetIfChanged(serverID string, store storecheck.ResyncState, now time.Time) {
	beginsRepair := store.IsResyncing() && !r.store.IsResyncing()
	isOtherStore := beginsRepair || !store.At.Equal(r.store.At) || store.Replacements != r.store.Replacements
	if serverID != r.serverID {
		r.ResetForNewServer()
		r.connectedAt = now
		r.peersDownSince = now
	}
	if serverID != r.serverID || isOtherStore {
		r.completeStreams = nil
		r.listedAt = time.Time{}
		r.peersServingSince = now
	}
	if isOtherStore {
		r.Relist(store.SafeCopies)
	}
	r.serverID = serverID
	r.store = store
}

func (r *suspectMonitor) pollStreams(ctx context.Context, n *Node, now time.Time) error {
	ctx, cancel := context.WithTimeout(ctx, pollTimeout)
	defer cancel()
	streams, err := r.Refresh(ctx, n.cfg.Monitor, r.store, r.watchedStreams(), now)
	r.polledAt = now
	if err == nil { // runChecks reports an unresponsive server
		r.streams = streams
	}
	return err
}

// watchedStreams returns the IDs of the suspects, and of the streams that differ or have differed.
func (r *suspectMonitor) watchedStreams() []string {
	ids := slices.Collect(maps.Keys(r.differing))
	ids = slices.AppendSeq(ids, maps.Keys(r.Suspects))
	ids = slices.AppendSeq(ids, maps.Keys(r.peerHadLoss))
	slices.Sort(ids)
	return slices.Compact(ids)
}

func (r *suspectMonitor) isGone(id string) bool {
	_, exists := r.streams[id]
	return !exists
}

// decideResync publishes the node's verdicts.
func (n *Node) decideResync(run *suspectMonitor) {
	now := n.cfg.Now()
	isKnownServer := storecheck.IsKnownServer(n.cfg.Conn.ConnectedServerVersion())
	n.mu.Lock()
	defer n.mu.Unlock()
	found := n.checkDifferencesLocked(run, now)
	n.recordSkips(run, now)
	f, hasNewerPeer := n.gatherFactsLocked(run, now)
	f.CanRestart = f.CanRestart && isKnownServer
	isStopping := f.IsRequested || (n.outOfService != "" && n.causeCode == condition.RestartToCopy)
	if n.resync.ShouldReplace && isStopping && f.PeersServing && run.IsListComplete && n.resync.order.AppliesTo(&run.store) {
		return // a server that stops closes its streams, which would change the order
	}
	replace := n.judgeSuspectsLocked(run, found.comparisons, &f, now)
	result := resyncResult{Decision: suspect.Decide(f), order: run.newOrder()}
	if len(replace) < f.Verdicts[suspect.Replace] { // some cannot be compared at this moment
		result.ShouldReplace = false
		result.ShouldRestart = false
	}
	result.order.HasNoSuspects = result.Status == nil
	result.order.DeleteOldFiles = result.order.Finish && f.PeersServing && !hasNewerPeer
	if result.ShouldReplace {
		result.order.Replace = replace
		result.order.IssuedAt = now.UTC().Truncate(statsInterval) // each new order wakes the store check
		if f.IsEmptyStart {
			result.order.CompleteStreams = slices.Clone(run.completeStreams)
		}
	}
	n.listUnfitReplicasLocked(&result, run, found.comparisons)
	result.warnings = slices.Concat(
		n.missingMessageWarningsLocked(run, found.comparisons, result.Status),
		limitWarnings(found.warnings),
		skipWarnings(n.cfg.Node, run.store.SkipsWith(run.skips)),
	)
	n.logResyncStatus(n.resync.Status, result.Status)
	hadWarnings := len(n.resyncWarningsLocked()) > 0
	n.resync.resyncResult = result
	if hasWarnings := len(n.resyncWarningsLocked()) > 0; hasWarnings != hadWarnings { // the gate counts them
		wake(n.statsDue)
	}
	n.updateRejoinCheckLocked(run, now)
	n.rounds.isNeeded = found.isUnsettled || result.isResyncing() || (f.IsRequested && result.Status != nil)
	if n.rounds.isNeeded {
		wake(n.roundDue)
	}
}

// gatherFactsLocked returns all facts but those about the suspects, and whether another node has begun empty since this one has
// begun its repair.
func (n *Node) gatherFactsLocked(run *suspectMonitor, now time.Time) (f suspect.Facts, hasNewerPeer bool) {
	store := &run.store
	f, hasNewerPeer = n.describePeersLocked(store, now)
	isFirstDoubt := run.previousSuspectCount == 0 && !store.IsResyncing()
	if len(run.Suspects) > run.previousSuspectCount && run.IsListComplete && (isFirstDoubt || now.Sub(run.waitBeganAt) > newWaitAfter) {
		run.waitBeganAt = now
		run.peersServingSince = now
		run.listedAt = now
	}
	run.previousSuspectCount = len(run.Suspects)
	if run.IsListComplete && run.listedAt.IsZero() {
		run.listedAt = now
	}
	if f.PeersServing || run.peersDownSince.IsZero() {
		run.peersDownSince = now
	}
	if !f.PeersServing || (store.IsEmptyStart() && !run.HasJoined) { // no program can cause either
		run.peersServingSince = now
	}
	f.IsEmptyStart = store.IsEmptyStart()
	f.IsListComplete = run.IsListComplete
	f.WaitedFor = now.Sub(run.peersServingSince)
	f.ComparedFor = min(f.WaitedFor, now.Sub(run.listedAt))
	f.PeersDownFor = now.Sub(run.peersDownSince)
	f.RequestAge = now.Sub(store.RequestedAt)
	f.IsRequested = f.RequestAge < storecheck.ResyncOrderTTL
	f.HasRestarted = store.IsEmptyStart() && store.Replacements > 0
	f.RestartsInLastDay = len(store.ReplacementsInLastDay(now))
	isCheckWorking := n.cfg.StoreReport != "" && n.storeReport.Exchange == nil && (!store.IsEmptyStart() || !store.At.IsZero())
	f.CanRestart = len(n.cfg.ServerCommand) > 0 && isCheckWorking && !n.storeReport.HasFailedAtStart
	f.HasOnlyCopyInMemory = n.accounts.hasOnlyCopyInMemory
	return f, hasNewerPeer
}

// describePeersLocked returns the facts about the other nodes, and whether one of them has begun empty during the repair.
func (n *Node) describePeersLocked(store *storecheck.ResyncState, now time.Time) (f suspect.Facts, hasNewerPeer bool) {
	f.Node = n.cfg.Node
	repairBegan := store.SetAsideAt
	if store.IsEmptyStart() {
		repairBegan = store.At
	}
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
		hasNewerPeer = hasNewerPeer || (store.IsResyncing() && start.At.After(repairBegan))
		f.PeerStartedEmpty = f.PeerStartedEmpty || start.HasDoubts || hasNewerPeer
	}
	f.PeersServing = serving >= minServingPeers
	return f, hasNewerPeer
}

// judgeSuspectsLocked drops the suspects that are whole, adds the verdicts about the others to f, and returns the Raft groups of
// those that can be replaced.
func (n *Node) judgeSuspectsLocked(run *suspectMonitor, standings map[string]suspect.Comparison, f *suspect.Facts, now time.Time) map[string]string {
	f.Verdicts = map[suspect.Verdict]int{}
	if !run.IsListComplete {
		f.Verdicts[suspect.Undecided] = len(run.Suspects)
		return nil
	}
	replace := map[string]string{}
	var bytes uint64
	for id, s := range run.Suspects {
		verdict := suspect.Judge(s, standings[id], suspect.JudgeOptions{IsRequested: f.IsRequested, ProtectConsumerPositions: !f.IsEmptyStart}, now)
		isLeftToDamageRepair := s.HasConfirmedLoss() && n.noticeLocked(id).IsBeingRepaired()
		if verdict == suspect.Complete && f.IsEmptyStart && s.HasInterestRetention() {
			run.completeStreams = append(run.completeStreams, id)
		}
		if verdict == suspect.Complete || isLeftToDamageRepair {
			delete(run.Suspects, id)
			continue
		}
		f.Verdicts[run.RecordVerdict(id, verdict, now)]++
		if verdict == suspect.Replace {
			replace[id] = s.Group.Name
			bytes += s.State.Bytes
		}
	}
	own := n.stats[n.cfg.Node]
	f.HasSpace = own != nil && own.Space.Free > 2*bytes // the other streams grow too
	return replace
}

// newOrder returns the order without its replacements. A repair is finished when its own suspects are whole, even if others remain.
func (r *suspectMonitor) newOrder() *storecheck.ResyncOrder {
	isOfRepair := func(id string) bool { return r.store.IsEmptyStart() || slices.Contains(r.store.SafeCopies, id) }
	isOver := r.IsListComplete && !slices.ContainsFunc(slices.Collect(maps.Keys(r.Suspects)), isOfRepair)
	return &storecheck.ResyncOrder{At: r.store.At, Replacements: r.store.Replacements, Finish: r.store.IsResyncing() && isOver, Skips: r.skips}
}

// listUnfitReplicasLocked adds the replicas of this node that should neither lead nor be copied.
func (n *Node) listUnfitReplicasLocked(result *resyncResult, run *suspectMonitor, standings map[string]suspect.Comparison) {
	result.hasEmptyStartSuspects = run.store.IsEmptyStart() && !run.IsListComplete
	result.successors = map[string][]string{}
	for _, id := range run.watchedStreams() {
		s, isSuspect := run.Suspects[id]
		isPresumed := isSuspect && run.store.IsEmptyStart() && s.HasInterestRetention()
		result.hasEmptyStartSuspects = result.hasEmptyStartSuspects || (isPresumed && s.IsReplaceable())
		if isSuspect && !isPresumed {
			result.suspectIDs = append(result.suspectIDs, id)
		}
		if nodes := n.chooseSuccessorsLocked(run.streams[id], standings[id], isSuspect); len(nodes) > 0 {
			result.successors[id] = nodes
		}
	}
}

// resyncResultLocked returns the newest result, or the first state of an empty start about which nothing has been decided.
func (n *Node) resyncResultLocked() resyncResult {
	store := n.storeReport.Resync
	if store.IsEmptyStart() && !n.resync.order.AppliesTo(store) {
		return resyncResult{Decision: suspect.Decide(suspect.Facts{IsEmptyStart: true}), hasEmptyStartSuspects: true}
	}
	return n.resync.resyncResult
}

// Doubts returns why replicas of this node may lack messages, or nil. isComparing is true from the return of any node until this
// one has compared all its replicas.
func (n *Node) Doubts() (status *suspect.Status, isComparing bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	status = n.resyncResultLocked().Status
	// The gate counts the warnings in the published stats, so it would open with those of a repair that has just ended.
	own := n.stats[n.cfg.Node]
	if status == nil && own != nil && own.IsRepairing && own.isFresh(n.cfg.Now()) {
		status = suspect.FinishingStatus()
	}
	return status, n.resync.isComparing()
}

// addSuspectsLocked tells the other nodes which replicas of this one they must not trust.
func (n *Node) addSuspectsLocked(report *recoveryReport) {
	result := n.resyncResultLocked()
	report.EmptyStart = &emptyStartReport{At: n.storeReport.Resync.OrDefault().At, HasDoubts: result.hasEmptyStartSuspects}
	report.Doubted = result.suspectIDs[:min(len(result.suspectIDs), maxReportedSuspects)]
	report.IsRepairing = result.isResyncing()
}

// planResyncLocked adds the restart for the replicas in doubt, and returns their order, which may be nil.
func (n *Node) planResyncLocked() *storecheck.ResyncOrder {
	result := n.resyncResultLocked()
	if result.ShouldRestart {
		reason := restartReason{storecheck.SuspectStreams, storecheck.ActionReplace, result.order.At.UnixNano() + int64(result.order.Replacements)}
		n.recovery.restartNeeds = append(n.recovery.restartNeeds, restartNeed{restartReason: reason, needsPermit: true})
	}
	return result.order
}
