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
	// doubtInterval is the pause between two readings of the suspects. A consumer can skip messages meanwhile.
	doubtInterval = 250 * time.Millisecond
	// doubtPauseFactor makes a pause longer than a reading took, because programs choose how much there is to read.
	doubtPauseFactor = 4
	// doubtTimeout limits one reading. A server that makes hundreds of streams responds slowly.
	doubtTimeout = 10 * time.Second
	// newWaitAfter is the time after which a further short replica makes the gate wait anew, although others are still in doubt.
	newWaitAfter = 10 * time.Minute
	// maxDoubted is how many streams a health report names. The other nodes compare the counts of the rest themselves.
	maxDoubted = 500
)

// emptyStartReport is the part of a health report that says whether the node can be the source of a new replica.
type emptyStartReport struct {
	At        time.Time `json:"at,omitzero"`
	HasDoubts bool      `json:"doubts,omitempty"`
}

// doubtState is what a node knows about its replicas that may lack messages. Node.mu guards it.
type doubtState struct {
	replicas map[string]suspect.Replica // those of this node that are counted, by suspect.Key

	returnedAt time.Time // when this node or another was last seen to return
	comparedAt time.Time // the returnedAt after which all replicas have been compared

	doubtResult
}

func (s *doubtState) isComparing() bool { return !s.comparedAt.Equal(s.returnedAt) }

// doubtResult is the newest result of followDoubts. Its lists are only ever replaced.
type doubtResult struct {
	suspect.Decision
	order    *storecheck.ResyncOrder // nil before the first decision
	warnings []bus.NodeFault

	doubted    []string            // the streams whose replica is short, or is being copied again
	successors map[string][]string // by stream that this node should not lead: the nodes that should, the best first

	hasEmptyStartDoubts bool // about a stream that another node could replace
}

// isRepairing reports whether the node expects to end its doubts by itself.
func (r doubtResult) isRepairing() bool { return r.Status != nil && r.Status.BlocksRestarts }

func (r doubtResult) warnsOfRepair() bool { return r.isRepairing() && r.Status.IsWarning }

// doubtFindings is what one survey has found.
type doubtFindings struct {
	standings   map[string]suspect.Comparison // of the suspects and of the streams that differ, by ID
	warnings    []bus.NodeFault
	isUnsettled bool
}

// doubtRun is what followDoubts remembers.
type doubtRun struct {
	suspect.Tracker
	serverID    string
	connectedAt time.Time
	store       storecheck.ResyncState
	whole       []string

	countsVersion int
	differing     map[string]time.Time      // by ID: since when its counts differ
	streams       map[string]suspect.Stream // by ID: the newest reading of the accounts that have suspects or differences
	readAt        time.Time

	rejoin  suspect.RejoinCheck
	leads   suspect.SkipDetector
	skips   []storecheck.Skip
	hadLoss map[string]bool // by ID: another replica has been short since all were last equal

	doubtedBefore                    int
	beganAt, servingSince, awaySince time.Time
	listedAt, nextStepDown           time.Time
}

// followDoubts finds and repairs the replicas that may lack messages, until ctx ends.
func (n *Node) followDoubts(ctx context.Context) {
	run := doubtRun{hadLoss: map[string]bool{}}
	for pause := doubtInterval; stream.Pause(ctx, pause) == nil; {
		pause = recoveryInterval
		serverID := n.cfg.Conn.ConnectedServerId()
		if serverID == "" {
			continue
		}
		began := n.cfg.Now()
		isUrgent, isReadingDue := n.prepareReading(&run, serverID, began)
		var err error
		if isReadingDue {
			err = run.read(ctx, n, began)
		}
		if isUrgent {
			pause = min(max(doubtInterval, doubtPauseFactor*n.cfg.Now().Sub(began)), checkInterval)
		}
		n.decideDoubts(&run)
		if isReadingDue && err == nil && began.After(run.nextStepDown) && n.stepDownDoubted(ctx, &run) != nil {
			run.nextStepDown = n.cfg.Now().Add(checkInterval) // each attempt adds a login to the audit log
		}
	}
}

// prepareReading brings the run up to date with the server, the store and the counts.
func (n *Node) prepareReading(run *doubtRun, serverID string, now time.Time) (isUrgent, isReadingDue bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if serverID != run.serverID {
		n.counts.Forget(n.cfg.Node) // they may be those of replaced files
		n.resync.returnedAt = now
		wake(n.roundDue)
	}
	run.follow(serverID, n.storeReport.Resync.OrDefault(), now)
	if run.countsVersion != n.counts.Version {
		run.countsVersion = n.counts.Version
		run.differing = n.differingStreamsLocked(run.differing, now)
	}
	isUrgent = len(run.Suspects) > 0 || run.store.IsResyncing() || n.asksForRoundsLocked()
	isUnread := func(id string) bool { _, wasRead := run.streams[id]; return !wasRead }
	return isUrgent, isUrgent || now.Sub(run.readAt) >= statsInterval || slices.ContainsFunc(run.streamsOfInterest(), isUnread)
}

// follow forgets what was known about another run of the server, or about other files.
func (r *doubtRun) follow(serverID string, store storecheck.ResyncState, now time.Time) {
	beginsRepair := store.IsResyncing() && !r.store.IsResyncing()
	isOtherStore := beginsRepair || !store.At.Equal(r.store.At) || store.Replacements != r.store.Replacements
	if serverID != r.serverID {
		r.ResetForNewServer()
		r.connectedAt = now
		r.awaySince = now
	}
	if serverID != r.serverID || isOtherStore {
		r.whole = nil
		r.listedAt = time.Time{}
		r.servingSince = now
	}
	if isOtherStore {
		r.Relist(store.SafeCopies)
	}
	r.serverID = serverID
	r.store = store
}

func (r *doubtRun) read(ctx context.Context, n *Node, now time.Time) error {
	ctx, cancel := context.WithTimeout(ctx, doubtTimeout)
	defer cancel()
	streams, err := r.Refresh(ctx, n.cfg.Monitor, r.store, r.streamsOfInterest(), now)
	r.readAt = now
	if err == nil { // runChecks reports an unresponsive server
		r.streams = streams
	}
	return err
}

// streamsOfInterest returns the IDs of the suspects, and of the streams that differ or have differed.
func (r *doubtRun) streamsOfInterest() []string {
	ids := slices.Collect(maps.Keys(r.differing))
	ids = slices.AppendSeq(ids, maps.Keys(r.Suspects))
	ids = slices.AppendSeq(ids, maps.Keys(r.hadLoss))
	slices.Sort(ids)
	return slices.Compact(ids)
}

func (r *doubtRun) isGone(id string) bool {
	_, exists := r.streams[id]
	return !exists
}

// decideDoubts publishes the node's verdicts.
func (n *Node) decideDoubts(run *doubtRun) {
	now := n.cfg.Now()
	isKnownServer := storecheck.IsKnownServer(n.cfg.Conn.ConnectedServerVersion())
	n.mu.Lock()
	defer n.mu.Unlock()
	found := n.checkDifferencesLocked(run, now)
	n.noteSkips(run, now)
	f, hasNewerPeer := n.gatherFactsLocked(run, now)
	f.CanRestart = f.CanRestart && isKnownServer
	isStopping := f.IsRequested || (n.outOfService != "" && n.causeCode == condition.RestartToCopy)
	if n.resync.ShouldReplace && isStopping && f.PeersServing && run.IsListComplete && n.resync.order.AppliesTo(&run.store) {
		return // a server that stops closes its streams, which would change the order
	}
	replace := n.judgeSuspectsLocked(run, found.standings, &f, now)
	result := doubtResult{Decision: suspect.Decide(f), order: run.newOrder()}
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
			result.order.CompleteStreams = slices.Clone(run.whole)
		}
	}
	n.listUnfitLocked(&result, run, found.standings)
	result.warnings = slices.Concat(
		n.shortWarningsLocked(run, found.standings, result.Status),
		limitWarnings(found.warnings),
		skipWarnings(n.cfg.Node, run.store.SkipsWith(run.skips)),
	)
	n.logDoubts(n.resync.Status, result.Status)
	hadWarnings := len(n.doubtWarningsLocked()) > 0
	n.resync.doubtResult = result
	if hasWarnings := len(n.doubtWarningsLocked()) > 0; hasWarnings != hadWarnings { // the gate counts them
		wake(n.statsDue)
	}
	n.updateRejoinCheckLocked(run, now)
	n.rounds.asks = found.isUnsettled || result.isRepairing() || (f.IsRequested && result.Status != nil)
	if n.rounds.asks {
		wake(n.roundDue)
	}
}

// gatherFactsLocked returns all facts but those about the suspects, and whether another node has begun empty since this one has
// begun its repair.
func (n *Node) gatherFactsLocked(run *doubtRun, now time.Time) (f suspect.Facts, hasNewerPeer bool) {
	store := &run.store
	f, hasNewerPeer = n.describePeersLocked(store, now)
	isFirstDoubt := run.doubtedBefore == 0 && !store.IsResyncing()
	if len(run.Suspects) > run.doubtedBefore && run.IsListComplete && (isFirstDoubt || now.Sub(run.beganAt) > newWaitAfter) {
		run.beganAt = now
		run.servingSince = now
		run.listedAt = now
	}
	run.doubtedBefore = len(run.Suspects)
	if run.IsListComplete && run.listedAt.IsZero() {
		run.listedAt = now
	}
	if f.PeersServing || run.awaySince.IsZero() {
		run.awaySince = now
	}
	if !f.PeersServing || (store.IsEmptyStart() && !run.HasJoined) { // no program can cause either
		run.servingSince = now
	}
	f.IsEmptyStart = store.IsEmptyStart()
	f.IsListComplete = run.IsListComplete
	f.WaitedFor = now.Sub(run.servingSince)
	f.ComparedFor = min(f.WaitedFor, now.Sub(run.listedAt))
	f.PeersDownFor = now.Sub(run.awaySince)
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
func (n *Node) judgeSuspectsLocked(run *doubtRun, standings map[string]suspect.Comparison, f *suspect.Facts, now time.Time) map[string]string {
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
			run.whole = append(run.whole, id)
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
func (r *doubtRun) newOrder() *storecheck.ResyncOrder {
	isOfRepair := func(id string) bool { return r.store.IsEmptyStart() || slices.Contains(r.store.SafeCopies, id) }
	isOver := r.IsListComplete && !slices.ContainsFunc(slices.Collect(maps.Keys(r.Suspects)), isOfRepair)
	return &storecheck.ResyncOrder{At: r.store.At, Replacements: r.store.Replacements, Finish: r.store.IsResyncing() && isOver, Skips: r.skips}
}

// listUnfitLocked adds the replicas of this node that should neither lead nor be copied.
func (n *Node) listUnfitLocked(result *doubtResult, run *doubtRun, standings map[string]suspect.Comparison) {
	result.hasEmptyStartDoubts = run.store.IsEmptyStart() && !run.IsListComplete
	result.successors = map[string][]string{}
	for _, id := range run.streamsOfInterest() {
		s, isSuspect := run.Suspects[id]
		isPresumed := isSuspect && run.store.IsEmptyStart() && s.HasInterestRetention()
		result.hasEmptyStartDoubts = result.hasEmptyStartDoubts || (isPresumed && s.IsReplaceable())
		if isSuspect && !isPresumed {
			result.doubted = append(result.doubted, id)
		}
		if nodes := n.chooseSuccessorsLocked(run.streams[id], standings[id], isSuspect); len(nodes) > 0 {
			result.successors[id] = nodes
		}
	}
}

// doubtsLocked returns the newest result, or the first state of an empty start about which nothing has been decided.
func (n *Node) doubtsLocked() doubtResult {
	store := n.storeReport.Resync
	if store.IsEmptyStart() && !n.resync.order.AppliesTo(store) {
		return doubtResult{Decision: suspect.Decide(suspect.Facts{IsEmptyStart: true}), hasEmptyStartDoubts: true}
	}
	return n.resync.doubtResult
}

// Doubts returns why replicas of this node may lack messages, or nil. isComparing is true from the return of any node until this
// one has compared all its replicas.
func (n *Node) Doubts() (status *suspect.Status, isComparing bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	status = n.doubtsLocked().Status
	// The gate counts the warnings in the published stats, so it would open with those of a repair that has just ended.
	own := n.stats[n.cfg.Node]
	if status == nil && own != nil && own.IsRepairing && own.isFresh(n.cfg.Now()) {
		status = suspect.FinishingStatus()
	}
	return status, n.resync.isComparing()
}

// addDoubtsLocked tells the other nodes which replicas of this one they must not trust.
func (n *Node) addDoubtsLocked(report *recoveryReport) {
	result := n.doubtsLocked()
	report.EmptyStart = &emptyStartReport{At: n.storeReport.Resync.OrDefault().At, HasDoubts: result.hasEmptyStartDoubts}
	report.Doubted = result.doubted[:min(len(result.doubted), maxDoubted)]
	report.IsRepairing = result.isRepairing()
}

// planDoubtsLocked adds the restart for the replicas in doubt, and returns their order, which may be nil.
func (n *Node) planDoubtsLocked() *storecheck.ResyncOrder {
	result := n.doubtsLocked()
	if result.ShouldRestart {
		reason := restartReason{storecheck.SuspectStreams, storecheck.ActionReplace, result.order.At.UnixNano() + int64(result.order.Replacements)}
		n.recovery.restartNeeds = append(n.recovery.restartNeeds, restartNeed{restartReason: reason, needsPermit: true})
	}
	return result.order
}
