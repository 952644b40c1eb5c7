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

// This file resyncs replicas that may be missing messages (suspects). It gathers the facts for package suspect, and
// turns that package's decision into an order for the store check and a server restart.

const (
	// suspectPollInterval is the shortest pause between two polls of the suspects. A consumer can skip messages during
	// it.
	suspectPollInterval = 250 * time.Millisecond
	// pollPauseFactor is the ratio of the pause to the time that a poll took, because applications control how much
	// there is to read.
	pollPauseFactor = 4
	// pollTimeout limits one poll. A server that is creating hundreds of streams responds slowly.
	pollTimeout = 10 * time.Second
	// After newWaitAfter, a new suspect makes the readiness check wait again, even though earlier suspects remain.
	newWaitAfter = 10 * time.Minute
	// maxReportedSuspects is how many streams a health report lists. The other nodes compare the counts of the rest
	// themselves.
	maxReportedSuspects = 500
)

// emptyStartReport is the part of a health report that says whether the node started with an empty store, and so may be
// unfit as the source for a new replica.
type emptyStartReport struct {
	At        time.Time `json:"at,omitzero"`      // when the store was last empty
	HasDoubts bool      `json:"doubts,omitempty"` // replicas may still be missing messages because of that
}

// resyncState is what a node knows about its replicas that may be missing messages. Node.mu guards it.
type resyncState struct {
	replicas map[string]suspect.Replica // the local replicas that are being counted, by suspect.Key

	rejoinedAt       time.Time // when this node or another last rejoined the cluster
	comparedRejoinAt time.Time // the last rejoinedAt after which all replicas were compared

	resyncResult
}

// isComparing reports whether the replicas still have to be compared after the last rejoin.
func (s *resyncState) isComparing() bool { return !s.comparedRejoinAt.Equal(s.rejoinedAt) }

// resyncResult is the latest result of monitorSuspects. Its slices and maps are replaced, never modified.
type resyncResult struct {
	suspect.Decision
	order    *storecheck.ResyncOrder // nil before the first decision
	warnings []bus.NodeFault

	suspectIDs []string            // the streams whose replica is missing messages, or is being copied again
	successors map[string][]string // for each stream that this node shouldn't lead: the nodes that should, best first

	hasEmptyStartSuspects bool // an empty start has left a suspect that could be copied from a peer
}

// isResyncing reports whether the node expects to resolve its suspects automatically.
func (r resyncResult) isResyncing() bool { return r.Status != nil && r.Status.BlocksRestarts }

func (r resyncResult) warnsOfResync() bool { return r.isResyncing() && r.Status.IsWarning }

// comparisonFindings is the result of comparing the watched streams with their peers once.
type comparisonFindings struct {
	comparisons map[string]suspect.Comparison // by stream ID
	warnings    []bus.NodeFault
	isUnsettled bool // more readings will soon confirm or refute a loss
}

// suspectMonitor is the state that monitorSuspects keeps between polls.
type suspectMonitor struct {
	suspect.Tracker
	serverID        string
	connectedAt     time.Time
	storeState      storecheck.ResyncState // from the store check's last report
	completeStreams []string               // interest streams that were found complete after an empty start

	countsVersion int                       // the version of Node.counts that differing was computed from
	differing     map[string]time.Time      // by stream ID: since when its counts have differed
	streams       map[string]suspect.Stream // by stream ID: the last poll of the accounts with suspects or differences
	polledAt      time.Time

	rejoin       suspect.RejoinCheck
	skipDetector suspect.SkipDetector
	skips        []storecheck.Skip
	peerHadLoss  map[string]bool // by stream ID: a peer has been missing messages since all replicas were last equal

	previousSuspectCount                           int
	waitBeganAt, peersServingSince, peersDownSince time.Time // see gatherFactsLocked
	listedAt, nextStepDownAt                       time.Time // when all suspects were known; the earliest retry of a failed step-down
}

// monitorSuspects finds and resyncs the local replicas that may be missing messages (suspects), until ctx is canceled.
// In each iteration it polls the server if necessary, decides what to do, and hands over leadership of the suspects.
func (n *Node) monitorSuspects(ctx context.Context) {
	monitor := suspectMonitor{peerHadLoss: map[string]bool{}}
	for pause := suspectPollInterval; stream.Pause(ctx, pause) == nil; {
		pause = recoveryInterval
		serverID := n.cfg.Conn.ConnectedServerId()
		if serverID == "" { // the server is down
			continue
		}

		began := n.cfg.Now()
		needsFastPoll, isPollDue := n.preparePoll(&monitor, serverID, began)
		var err error
		if isPollDue {
			err = monitor.pollStreams(ctx, n, began)
		}

		if needsFastPoll {
			// Pause for a multiple of the time that the poll took, within bounds, because applications control how much
			// there is to read.
			pause = min(max(suspectPollInterval, pollPauseFactor*n.cfg.Now().Sub(began)), checkInterval)
		}

		n.decideResync(&monitor)

		// Give up leadership of the suspects only on fresh data, and back off after a failure, because each attempt
		// adds a login to the audit log.
		if isPollDue && err == nil && began.After(monitor.nextStepDownAt) && n.stepDownSuspects(ctx, &monitor) != nil {
			monitor.nextStepDownAt = n.cfg.Now().Add(checkInterval)
		}
	}
}

// preparePoll updates monitor with the current server ID, the store check's report and the replicas' message counts.
// needsFastPoll means that local replicas may be missing messages (suspects), or are being resynced or compared with
// their peers. isPollDue means that the server's streams should be polled now.
func (n *Node) preparePoll(monitor *suspectMonitor, serverID string, now time.Time) (needsFastPoll, isPollDue bool) {
	n.mu.Lock()
	defer n.mu.Unlock()

	// A new server ID means that the server has restarted and rejoined the cluster. Start a new round of exchanging
	// message counts with the peers.
	if serverID != monitor.serverID {
		n.counts.Forget(n.cfg.Node) // the counts may be those of replaced files
		n.resync.rejoinedAt = now
		wake(n.roundDue)
	}

	monitor.resetIfChanged(serverID, n.storeReport.Resync.OrDefault(), now)

	// If new counts have arrived, work out again which streams' replicas differ.
	if monitor.countsVersion != n.counts.Version {
		monitor.countsVersion = n.counts.Version
		monitor.differing = n.differingStreamsLocked(monitor.differing, now)
	}

	needsFastPoll = len(monitor.Suspects) > 0 || monitor.storeState.IsResyncing() || n.needsRoundsLocked()

	// Without a need for fast polls, poll at the normal interval, or as soon as there is a new stream to watch.
	isUnpolled := func(id string) bool { _, wasPolled := monitor.streams[id]; return !wasPolled }
	return needsFastPoll, needsFastPoll || now.Sub(monitor.polledAt) >= statsInterval ||
		slices.ContainsFunc(monitor.watchedStreams(), isUnpolled)
}

// resetIfChanged records the current server ID and the store's resync state. If the server has restarted, or the store
// check has replaced files, it forgets the conclusions that no longer hold.
func (m *suspectMonitor) resetIfChanged(serverID string, storeState storecheck.ResyncState, now time.Time) {
	// At is when the store was last empty, and Replacements counts the times that replica files were replaced.
	beginsResync := storeState.IsResyncing() && !m.storeState.IsResyncing()
	filesChanged := beginsResync || !storeState.At.Equal(m.storeState.At) || storeState.Replacements != m.storeState.Replacements

	if serverID != m.serverID {
		m.ResetForNewServer()
		m.connectedAt = now
		m.peersDownSince = now
	}
	if serverID != m.serverID || filesChanged {
		m.completeStreams = nil
		m.listedAt = time.Time{}
		m.peersServingSince = now
	}
	if filesChanged {
		// List the replicas that may be missing messages again, dropping what was known about those that were copied
		// anew (SafeCopies).
		m.Relist(storeState.SafeCopies)
	}

	m.serverID = serverID
	m.storeState = storeState
}

// pollStreams fetches the details of the watched streams from the local server: those whose local replica may be
// missing messages (suspects) or has differed from its peers. It also updates the list of suspects. On error it keeps
// the previous details.
func (m *suspectMonitor) pollStreams(ctx context.Context, n *Node, now time.Time) error {
	ctx, cancel := context.WithTimeout(ctx, pollTimeout)
	defer cancel()

	streams, err := m.Refresh(ctx, n.cfg.Monitor, m.storeState, m.watchedStreams(), now)
	m.polledAt = now
	if err == nil { // the error isn't logged here, because runChecks reports an unresponsive server
		m.streams = streams
	}
	return err
}

// watchedStreams returns the sorted IDs of the suspects, and of the streams whose replicas differ or have differed.
func (m *suspectMonitor) watchedStreams() []string {
	ids := slices.Collect(maps.Keys(m.differing))
	ids = slices.AppendSeq(ids, maps.Keys(m.Suspects))
	ids = slices.AppendSeq(ids, maps.Keys(m.peerHadLoss))
	slices.Sort(ids)
	return slices.Compact(ids)
}

func (m *suspectMonitor) isGone(id string) bool {
	_, exists := m.streams[id]
	return !exists
}

// decideResync compares the local replicas with their peers, and decides what to do about the suspects (replicas that
// may be missing messages). A suspect is resynced by restarting the server: while it is stopped, the store check moves
// the suspect's files aside, and the server then copies the stream from a peer.
//
// The result goes into n.resync: the order for the store check, whether to restart, which nodes should lead instead,
// and the warnings.
func (n *Node) decideResync(monitor *suspectMonitor) {
	now := n.cfg.Now()
	isKnownServer := storecheck.IsKnownServer(n.cfg.Conn.ConnectedServerVersion())
	n.mu.Lock()
	defer n.mu.Unlock()

	// Collect the evidence. recordSkips notes consumers that may have skipped messages.
	findings := n.checkDifferencesLocked(monitor, now)
	n.recordSkips(monitor, now)
	facts, peerEmptiedSince := n.gatherFactsLocked(monitor, now)
	facts.CanRestart = facts.CanRestart && isKnownServer

	// Keep the previous order while the server is stopping to carry it out, whether an operator (IsRequested) or this
	// node has decided on the restart. A stopping server closes its streams, which would change the order.
	isStopping := facts.IsRequested || (n.outOfServiceReason != "" && n.causeCode == condition.RestartToCopy)
	if n.resync.ShouldReplace && isStopping && facts.PeersServing &&
		monitor.IsListComplete && n.resync.order.AppliesTo(&monitor.storeState) {
		return
	}

	toReplace := n.judgeSuspectsLocked(monitor, findings.comparisons, &facts, now)
	result := resyncResult{Decision: suspect.Decide(facts), order: monitor.newOrder()}

	// facts.Verdicts also counts verdicts remembered from earlier polls, but toReplace has only the current ones. A
	// remembered verdict isn't enough to discard files, so wait if any suspect can't be compared at this moment.
	if len(toReplace) < facts.Verdicts[suspect.Replace] {
		result.ShouldReplace = false
		result.ShouldRestart = false
	}

	// Complete the order. The old files are kept if a peer is down or has lost its store, as they may be the last copy.
	result.order.HasNoSuspects = result.Status == nil
	result.order.DeleteOldFiles = result.order.Finish && facts.PeersServing && !peerEmptiedSince
	if result.ShouldReplace {
		result.order.Replace = toReplace
		result.order.IssuedAt = now.UTC().Truncate(statsInterval) // rounded, because each changed order wakes up the store check
		if facts.IsEmptyStart {
			result.order.CompleteStreams = slices.Clone(monitor.completeStreams)
		}
	}

	n.listUnfitReplicasLocked(&result, monitor, findings.comparisons)
	result.warnings = slices.Concat(
		n.missingMessageWarningsLocked(monitor, findings.comparisons, result.Status),
		limitWarnings(findings.warnings),
		skipWarnings(n.cfg.Node, monitor.storeState.SkipsWith(monitor.skips)),
	)

	n.setResyncResultLocked(result)
	n.updateRejoinCheckLocked(monitor, now)

	// Keep exchanging message counts with the peers (in rounds) while a loss is unconfirmed, or a resync is running or
	// requested.
	n.rounds.isNeeded = findings.isUnsettled || result.isResyncing() || (facts.IsRequested && result.Status != nil)
	if n.rounds.isNeeded {
		wake(n.roundDue)
	}
}

// setResyncResultLocked stores the result of decideResync, and logs any change of its status.
func (n *Node) setResyncResultLocked(result resyncResult) {
	n.logResyncStatus(n.resync.Status, result.Status)
	hadWarnings := len(n.resyncWarningsLocked()) > 0
	n.resync.resyncResult = result

	// The readiness check counts the warnings in the published stats, so publish a change early.
	if hasWarnings := len(n.resyncWarningsLocked()) > 0; hasWarnings != hadWarnings {
		wake(n.statsDue)
	}
}

// gatherFactsLocked collects the facts from which suspect.Decide decides whether to resync the local replicas that may
// be missing messages (suspects). It fills in everything except for the verdicts and the disk space. peerEmptiedSince
// means that a peer has started with an empty store since this node began its resync. The function also updates
// monitor's timers, which limit how long the resync blocks the readiness check.
func (n *Node) gatherFactsLocked(monitor *suspectMonitor, now time.Time) (facts suspect.Facts, peerEmptiedSince bool) {
	store := &monitor.storeState
	facts, peerEmptiedSince = n.describePeersLocked(store, now)

	// Restart the timers when the number of suspects grows. If there already were suspects, do so only if the last
	// restart was long ago.
	isFirstSuspect := monitor.previousSuspectCount == 0 && !store.IsResyncing()
	if len(monitor.Suspects) > monitor.previousSuspectCount && monitor.IsListComplete &&
		(isFirstSuspect || now.Sub(monitor.waitBeganAt) > newWaitAfter) {
		monitor.waitBeganAt = now
		monitor.peersServingSince = now
		monitor.listedAt = now
	}
	monitor.previousSuspectCount = len(monitor.Suspects)

	// listedAt is when all suspects had been identified. The other two timers are held at zero elapsed time, by setting
	// them to now, for as long as their condition doesn't apply.
	if monitor.IsListComplete && monitor.listedAt.IsZero() {
		monitor.listedAt = now
	}
	if facts.PeersServing || monitor.peersDownSince.IsZero() {
		monitor.peersDownSince = now
	}

	// The waiting time doesn't run while a peer is down, or while a new node hasn't been assigned its replicas. No
	// application can cause either.
	if !facts.PeersServing || (store.IsEmptyStart() && !monitor.HasJoined) {
		monitor.peersServingSince = now
	}

	facts.IsEmptyStart = store.IsEmptyStart()
	facts.IsListComplete = monitor.IsListComplete
	facts.WaitedFor = now.Sub(monitor.peersServingSince)
	facts.ComparedFor = min(facts.WaitedFor, now.Sub(monitor.listedAt))
	facts.PeersDownFor = now.Sub(monitor.peersDownSince)

	// An operator's request for a resync is valid for a limited time.
	facts.RequestAge = now.Sub(store.RequestedAt)
	facts.IsRequested = facts.RequestAge < storecheck.ResyncOrderTTL
	facts.HasRestarted = store.IsEmptyStart() && store.Replacements > 0
	facts.RestartsInLastDay = len(store.ReplacementsInLastDay(now))

	// The server can be restarted automatically only if the store check, which replaces the files while the server is
	// stopped, is able to do so. It must be configured, the disk must not have been swapped (Exchange), and the time of
	// any empty start must be known.
	isCheckWorking := n.cfg.StoreReport != "" && n.storeReport.Exchange == nil &&
		(!store.IsEmptyStart() || !store.At.IsZero())
	facts.CanRestart = len(n.cfg.ServerCommand) > 0 && isCheckWorking && !n.storeReport.HasFailedAtStart
	facts.HasOnlyCopyInMemory = n.accounts.hasOnlyCopyInMemory
	return facts, peerEmptiedSince
}

// describePeersLocked returns the facts about the peers that suspect.Decide needs in order to decide whether local
// replicas can safely be replaced with copies from the peers (a resync). peerEmptiedSince means that a peer has started
// with an empty store since this node began its resync.
func (n *Node) describePeersLocked(store *storecheck.ResyncState, now time.Time) (facts suspect.Facts, peerEmptiedSince bool) {
	facts.Node = n.cfg.Node

	// The resync began when files were first moved aside, or when the node started with an empty store.
	resyncBegan := store.SetAsideAt
	if store.IsEmptyStart() {
		resyncBegan = store.At
	}

	serving := 0

	// Look only at peers that have reported recently.
	for _, p := range n.allNodes {
		if p.Node == n.cfg.Node || now.Sub(p.lastSeen) >= reportTTL {
			continue
		}
		if p.Able && peerStatus(p, now) == bus.NodeServing {
			serving++
		}

		emptyStart := n.recovery.peers[p.Node].EmptyStart
		if emptyStart == nil { // an earlier release doesn't report this
			facts.HasOlderPeer = true
			continue
		}
		peerEmptiedSince = peerEmptiedSince || (store.IsResyncing() && emptyStart.At.After(resyncBegan))
		facts.PeerStartedEmpty = facts.PeerStartedEmpty || emptyStart.HasDoubts || peerEmptiedSince // HasDoubts: the peer may still be missing messages
	}

	facts.PeersServing = serving >= minServingPeers
	return facts, peerEmptiedSince
}

// judgeSuspectsLocked decides what each suspect (a replica that may be missing messages) needs, and returns the Raft
// groups of those to replace, by stream ID. It drops the suspects that are complete or are being repaired for
// corruption. It also fills in facts.Verdicts and facts.HasSpace.
func (n *Node) judgeSuspectsLocked(
	monitor *suspectMonitor, comparisons map[string]suspect.Comparison, facts *suspect.Facts, now time.Time,
) map[string]string {
	facts.Verdicts = map[suspect.Verdict]int{}

	// Until all suspects have been identified, none is judged.
	if !monitor.IsListComplete {
		facts.Verdicts[suspect.Undecided] = len(monitor.Suspects)
		return nil
	}

	toReplace := map[string]string{}
	var bytesToCopy uint64
	for id, s := range monitor.Suspects {
		verdict := suspect.Judge(s, comparisons[id], suspect.JudgeOptions{
			IsRequested: facts.IsRequested, ProtectConsumerPositions: !facts.IsEmptyStart,
		}, now)
		isLeftToDamageRepair := s.HasConfirmedLoss() && n.noticeLocked(id).IsBeingRepaired()

		// After a start with an empty store, remember the interest streams that are complete, so that the order leaves
		// them in place.
		if verdict == suspect.Complete && facts.IsEmptyStart && s.HasInterestRetention() {
			monitor.completeStreams = append(monitor.completeStreams, id)
		}
		if verdict == suspect.Complete || isLeftToDamageRepair {
			delete(monitor.Suspects, id)
			continue
		}

		// RecordVerdict returns the verdict to display, which is the previous one for a while if the new one is
		// Undecided.
		facts.Verdicts[monitor.RecordVerdict(id, verdict, now)]++
		if verdict == suspect.Replace {
			toReplace[id] = s.Group.Name
			bytesToCopy += s.State.Bytes
		}
	}

	localStats := n.stats[n.cfg.Node]
	facts.HasSpace = localStats != nil && localStats.Space.Free > 2*bytesToCopy // twice the size, because the other streams grow too
	return toReplace
}

// newOrder returns the next order for the store check, which replaces replica files while the server is stopped. The
// caller adds the replicas to replace.
//
// A resync replaces local replicas that may be missing messages (suspects). The order ends the current resync once none
// of the suspects that it covers is left, even if unrelated suspects remain.
func (m *suspectMonitor) newOrder() *storecheck.ResyncOrder {
	// After a start with an empty store, the resync covers every suspect. Otherwise it covers the streams in
	// SafeCopies, which have been copied again but not yet compared with the peers.
	belongsToResync := func(id string) bool {
		return m.storeState.IsEmptyStart() || slices.Contains(m.storeState.SafeCopies, id)
	}
	isOver := m.IsListComplete && !slices.ContainsFunc(slices.Collect(maps.Keys(m.Suspects)), belongsToResync)

	// At and Replacements tie the order to the store's current state. Skips lists consumers that may have skipped
	// messages.
	return &storecheck.ResyncOrder{
		At: m.storeState.At, Replacements: m.storeState.Replacements, Finish: m.storeState.IsResyncing() && isOver, Skips: m.skips,
	}
}

// listUnfitReplicasLocked adds to result the local replicas that may be missing messages (suspects), and so should
// neither lead nor be copied from. For each stream that this node shouldn't lead, it also adds the peers that should
// (successors).
func (n *Node) listUnfitReplicasLocked(
	result *resyncResult, monitor *suspectMonitor, comparisons map[string]suspect.Comparison,
) {
	// A node that has started with an empty store is assumed to have suspects until it has identified them all.
	result.hasEmptyStartSuspects = monitor.storeState.IsEmptyStart() && !monitor.IsListComplete
	result.successors = map[string][]string{}

	for _, id := range monitor.watchedStreams() {
		// After an empty start, suspects with interest retention are reported with a single flag, which is set if any
		// of them can be copied again from a peer. All other suspects are reported by ID.
		s, isSuspect := monitor.Suspects[id]
		isFromEmptyStart := isSuspect && monitor.storeState.IsEmptyStart() && s.HasInterestRetention()
		result.hasEmptyStartSuspects = result.hasEmptyStartSuspects || (isFromEmptyStart && s.IsReplaceable())
		if isSuspect && !isFromEmptyStart {
			result.suspectIDs = append(result.suspectIDs, id)
		}

		if nodes := n.chooseSuccessorsLocked(monitor.streams[id], comparisons[id], isSuspect); len(nodes) > 0 {
			result.successors[id] = nodes
		}
	}
}

// resyncResultLocked returns the latest result of monitorSuspects. If the store has started empty and no decision
// covers that yet, it returns a result that treats the replicas as suspects.
func (n *Node) resyncResultLocked() resyncResult {
	store := n.storeReport.Resync
	if store.IsEmptyStart() && !n.resync.order.AppliesTo(store) {
		return resyncResult{Decision: suspect.Decide(suspect.Facts{IsEmptyStart: true}), hasEmptyStartSuspects: true}
	}
	return n.resync.resyncResult
}

// Doubts returns the status of this node's replicas that may be missing messages, or nil if there are none. After any
// node has rejoined the cluster, isComparing is true until this node has compared all its replicas with their peers.
func (n *Node) Doubts() (status *suspect.Status, isComparing bool) {
	n.mu.Lock()
	defer n.mu.Unlock()

	status = n.resyncResultLocked().Status

	// The readiness check looks at the warnings in the stats that this node last published. If those still show a
	// repair that has since finished, report it as finishing, so that the check waits for newer stats.
	localStats := n.stats[n.cfg.Node]
	if status == nil && localStats != nil && localStats.IsRepairing && localStats.isFresh(n.cfg.Now()) {
		status = suspect.FinishingStatus()
	}
	return status, n.resync.isComparing()
}

// addSuspectsLocked adds to a health report which of this node's replicas its peers must not trust.
func (n *Node) addSuspectsLocked(report *recoveryReport) {
	result := n.resyncResultLocked()
	report.EmptyStart = &emptyStartReport{At: n.storeReport.Resync.OrDefault().At, HasDoubts: result.hasEmptyStartSuspects}
	report.Doubted = result.suspectIDs[:min(len(result.suspectIDs), maxReportedSuspects)]
	report.IsRepairing = result.isResyncing()
}

// planResyncLocked returns the order, possibly nil, that tells the store check which replicas to replace because they
// may be missing messages. If that needs a server restart, it also adds the restart to n.recovery.restartNeeds.
func (n *Node) planResyncLocked() *storecheck.ResyncOrder {
	result := n.resyncResultLocked()
	if result.ShouldRestart {
		// A restart isn't repeated for the same reason. The reason's last field identifies this resync: the time of the
		// store's last empty start plus the number of earlier replacements. So each new resync counts as a new reason.
		reason := restartReason{
			storecheck.SuspectStreams, storecheck.ActionReplace, result.order.At.UnixNano() + int64(result.order.Replacements),
		}
		n.recovery.restartNeeds = append(n.recovery.restartNeeds, restartNeed{restartReason: reason, needsPermit: true})
	}
	return result.order
}
