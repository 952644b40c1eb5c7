package repair

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/health/condition"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/internal/tick"
	"unibus.internal/services/membership/internal/guard/storecheck"
	"unibus.internal/services/membership/internal/node/reporting"
	"unibus.internal/services/membership/internal/node/suspect"
)

// This file resyncs replicas that may be missing messages (suspects). It gathers the facts for package suspect, and
// turns that package's decision into an order for the store check and a server restart.

const (
	// minSuspectPollPause is the shortest pause between two polls of the suspects. A consumer can skip messages during
	// it.
	minSuspectPollPause = 250 * time.Millisecond
	// pollPauseFactor is the ratio of the pause to the time that a poll took, because applications control how much
	// there is to read.
	pollPauseFactor = 4
	// pollTimeout limits one poll. A server that is creating hundreds of streams responds slowly.
	pollTimeout = 10 * time.Second
	// After minTimerResetInterval, a new suspect makes the readiness check wait again, even though earlier suspects remain.
	minTimerResetInterval = 10 * time.Minute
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

// resyncState is what a node knows about its replicas that may be missing messages. Manager.mu guards it.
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
	verifiedStreams []string               // interest streams that were found complete after an empty start

	countsVersion  int                       // the version of Manager.counts that differingSince was computed from
	differingSince map[string]time.Time      // by stream ID: since when its counts have differed
	streams        map[string]suspect.Stream // by stream ID: the last poll of the accounts with suspects or differences
	polledAt       time.Time
	endangered     []string // see endangeredStreamsLocked

	rejoin       suspect.RejoinCheck
	skipDetector suspect.SkipDetector
	skips        []storecheck.Skip
	peerHadLoss  map[string]bool // by stream ID: a peer has been missing messages since all replicas were last equal

	previousSuspectCount                             int
	timersResetAt, peersServingSince, peersDownSince time.Time // see updateTimers
	listCompletedAt, nextStepDownAt                  time.Time // when all suspects were known; the earliest retry of a failed step-down
}

// monitorSuspects finds and resyncs the local replicas that may be missing messages (suspects), until ctx is canceled.
func (m *Manager) monitorSuspects(ctx context.Context) {
	monitor := suspectMonitor{peerHadLoss: map[string]bool{}}
	pause := minSuspectPollPause
	for tick.Pause(ctx, pause) == nil {
		pause = m.checkSuspects(ctx, &monitor)
	}
}

// checkSuspects polls the server if necessary, decides what to do about the suspects, and hands over their leadership.
// It returns the pause until the next check.
func (m *Manager) checkSuspects(ctx context.Context, monitor *suspectMonitor) (pause time.Duration) {
	serverID := m.cfg.Conn.ConnectedServerId()
	if serverID == "" { // the server is down
		return recoveryInterval
	}

	began := m.cfg.Now()
	needsFastPoll := m.preparePoll(monitor, serverID, began)
	hasPolled := false
	if needsFastPoll || monitor.isPollDue(began) {
		err := monitor.pollStreams(ctx, m.cfg.Monitor, began)
		hasPolled = err == nil
	}

	pause = recoveryInterval
	if needsFastPoll {
		// Pause for a multiple of the time that the poll took, because applications control how much there is to read.
		pause = min(max(minSuspectPollPause, pollPauseFactor*m.cfg.Now().Sub(began)), reporting.CheckInterval)
	}

	m.decideResync(monitor)

	// Hand over leadership, but only right after a successful poll. If that fails, delay the next attempt, because each
	// one adds a login to the audit log.
	if hasPolled && began.After(monitor.nextStepDownAt) {
		if err := m.stepDownSuspects(ctx, monitor); err != nil {
			monitor.nextStepDownAt = m.cfg.Now().Add(reporting.CheckInterval)
		}
	}
	return pause
}

// preparePoll begins a pass of the search for local replicas that may be missing messages (suspects). It brings monitor
// up to date with the server's ID, the state of its store, and the message counts of all nodes.
//
// needsFastPoll means that something is going on, so the passes should be frequent.
func (m *Manager) preparePoll(monitor *suspectMonitor, serverID string, now time.Time) (needsFastPoll bool) {
	m.mu.Lock()
	defer m.mu.Unlock()

	// A new server ID means that the server has restarted and rejoined the cluster, so all its replicas must be
	// compared with their peers.
	if serverID != monitor.serverID {
		m.counts.Forget(m.cfg.Node) // the counts may be those of replaced files
		m.resync.rejoinedAt = now
		wake(m.roundDue) // starts sending message counts to the peers
	}

	monitor.resetIfChanged(serverID, m.storeReport.Resync.OrDefault(), now)

	// m.counts gets a new Version whenever counts arrive. In that case, work out again which streams' replicas differ.
	if monitor.countsVersion != m.counts.Version {
		monitor.countsVersion = m.counts.Version
		monitor.differingSince = m.differingStreamsLocked(monitor.differingSince, now)
	}

	monitor.endangered = m.endangeredStreamsLocked()
	return len(monitor.Suspects)+len(monitor.endangered) > 0 ||
		monitor.storeState.IsResyncing() || // replicas are being copied again
		m.needsRoundsLocked() // replicas are being compared
}

// isPollDue reports whether the normal interval between two polls has passed, or a watched stream hasn't been fetched yet.
func (m *suspectMonitor) isPollDue(now time.Time) bool {
	return now.Sub(m.polledAt) >= reporting.StatsInterval || slices.ContainsFunc(m.watchedStreams(), m.isUnlisted)
}

// resetIfChanged records the current server ID and the store's resync state. m tracks the local replicas that may be
// missing messages (suspects). If the server has restarted or replica files have been replaced, it forgets the
// conclusions that no longer hold.
func (m *suspectMonitor) resetIfChanged(serverID string, storeState storecheck.ResyncState, now time.Time) {
	// The files have changed if a resync has begun, the store has been emptied again (At), or another set of replicas
	// has been replaced (Replacements).
	beginsResync := storeState.IsResyncing() && !m.storeState.IsResyncing()
	filesChanged := beginsResync || !storeState.At.Equal(m.storeState.At) || storeState.Replacements != m.storeState.Replacements

	if serverID != m.serverID {
		m.ResetForNewServer()
		m.connectedAt = now
		m.peersDownSince = now // the peers count as down until they are heard from
	}
	if serverID != m.serverID || filesChanged {
		m.verifiedStreams = nil         // interest streams that were found complete
		m.listCompletedAt = time.Time{} // when the list of suspects became complete

		// The time for which the peers have been serving starts again from zero. Only one of the two peer timers runs
		// at a time, and the other is later held at zero.
		m.peersServingSince = now
	}
	if filesChanged {
		// Have the list of suspects rebuilt. SafeCopies names the replicas that were just copied afresh, so their
		// earlier losses are forgotten.
		m.Relist(storeState.SafeCopies)
	}

	m.serverID = serverID
	m.storeState = storeState
}

// pollStreams fetches the details of the watched streams from the local server: those whose local replica may be
// missing messages (suspects) or has differed from its peers. It also updates the list of suspects. On error it keeps
// the previous details.
func (m *suspectMonitor) pollStreams(ctx context.Context, server *sys.Monitor, now time.Time) error {
	ctx, cancel := context.WithTimeout(ctx, pollTimeout)
	defer cancel()

	streams, err := m.Refresh(ctx, server, m.storeState, m.watchedStreams(), now)
	m.polledAt = now
	if err == nil { // the error isn't logged here, because the node's health check reports an unresponsive server
		m.streams = streams
	}
	return err
}

// watchedStreams returns the sorted IDs of the suspects, and of the streams that are endangered, differ or have differed.
func (m *suspectMonitor) watchedStreams() []string {
	ids := slices.AppendSeq(slices.Clone(m.endangered), maps.Keys(m.differingSince))
	ids = slices.AppendSeq(ids, maps.Keys(m.Suspects))
	ids = slices.AppendSeq(ids, maps.Keys(m.peerHadLoss))
	slices.Sort(ids)
	return slices.Compact(ids)
}

// isUnlisted reports whether the last poll returned no stream with this ID.
func (m *suspectMonitor) isUnlisted(id string) bool {
	_, exists := m.streams[id]
	return !exists
}

// decideResync decides what to do about the local replicas that may be missing messages (suspects). The repair, called
// a resync, is to restart the server. While it is stopped, a separate process (the store check) moves the suspects'
// files aside. The server then copies those streams from a peer.
//
// The result goes into m.resync: the instructions for the store check (the order), whether to restart, which nodes
// should lead the streams instead, and the warnings.
func (m *Manager) decideResync(monitor *suspectMonitor) {
	now := m.cfg.Now()
	isKnownServer := storecheck.IsKnownServer(m.cfg.Conn.ConnectedServerVersion())
	m.mu.Lock()
	defer m.mu.Unlock()

	// Compare the replicas with their peers, note the consumers that may have skipped messages, and collect the other
	// inputs of the decision.
	findings := m.checkDifferencesLocked(monitor, now)
	m.recordSkips(monitor, now)
	facts, peerLostStore := m.gatherFactsLocked(monitor, now)
	facts.CanRestart = facts.CanRestart && isKnownServer // the store check must support this server version

	if m.mustKeepDecisionLocked(monitor, facts) {
		return
	}

	toReplace := m.judgeSuspectsLocked(monitor, findings.comparisons, &facts, now)
	decision := suspect.Decide(facts)

	// If a suspect can't be compared at this moment, facts.Verdicts counts its previous verdict, but toReplace leaves
	// it out. An old verdict isn't enough to discard files, so wait.
	//
	// Also wait while the server lacks consumers, because it would drop the same messages from a new copy.
	if len(toReplace) < facts.Verdicts[suspect.Replace] || m.assignments().Lacks {
		decision.ShouldReplace = false
		decision.ShouldRestart = false
	}

	order := monitor.newOrder()
	order.HasNoSuspects = decision.Status == nil // nil only if the list of suspects is complete and empty
	if decision.ShouldReplace {
		monitor.addReplacements(order, toReplace, now)
	}

	// When the resync finishes, its old files can go. Keep them if a peer is down or has lost its store, or has more
	// messages than a new copy, because they may be the last copy.
	mayBeLastCopy := !facts.PeersServing || peerLostStore || findings.mayLackMessages(monitor.storeState.SafeCopies)
	order.DeleteOldFiles = order.Finish && !mayBeLastCopy

	result := resyncResult{Decision: decision, order: order}
	m.listUnfitReplicasLocked(&result, monitor, findings.comparisons)
	result.warnings = slices.Concat(
		m.missingMessageWarningsLocked(monitor, findings.comparisons, result.Status),
		reporting.LimitWarnings(findings.warnings),
		skipWarnings(m.cfg.Node, monitor.storeState.SkipsWith(monitor.skips)),
	)
	m.setResyncResultLocked(result)
	m.updateRejoinCheckLocked(monitor, now)

	// Keep exchanging message counts with the peers (in rounds) while a loss is unconfirmed, a resync is running, or an
	// operator has asked for one and suspects remain.
	m.rounds.isNeeded = findings.isUnsettled || result.isResyncing() || (facts.IsRequested && result.Status != nil)
	if m.rounds.isNeeded {
		wake(m.roundDue)
	}
}

// mustKeepDecisionLocked reports whether the server is about to stop for the previous decision to replace replicas, and
// that decision is still valid. A stopping server closes its streams, so a new decision would change the order.
func (m *Manager) mustKeepDecisionLocked(monitor *suspectMonitor, facts suspect.Facts) bool {
	// The server is about to stop if an operator has asked for the resync, or if this node has left service for it.
	isStopping := facts.IsRequested || m.outOfServiceFor == condition.RestartToCopy

	isStillValid := facts.PeersServing && // both peers are still there to copy from
		monitor.IsListComplete && // the suspects are known
		m.resync.order.AppliesTo(&monitor.storeState) // the files haven't changed
	return m.resync.ShouldReplace && isStopping && isStillValid
}

// addReplacements makes order replace the given replicas, a map from stream ID to Raft group name.
func (m *suspectMonitor) addReplacements(order *storecheck.ResyncOrder, replicas map[string]string, now time.Time) {
	order.Replace = replicas
	order.IssuedAt = now.UTC().Truncate(reporting.StatsInterval) // rounded, because each changed order wakes up the store check
	if m.storeState.IsEmptyStart() {
		order.CompleteStreams = slices.Clone(m.verifiedStreams)
	}
}

// setResyncResultLocked stores the result of decideResync, and logs any change of its status.
func (m *Manager) setResyncResultLocked(result resyncResult) {
	m.logResyncStatus(m.resync.Status, result.Status)
	hadWarnings := len(m.resyncWarningsLocked()) > 0
	m.resync.resyncResult = result

	// The readiness check counts the warnings in the published stats, so publish a change early.
	if hasWarnings := len(m.resyncWarningsLocked()) > 0; hasWarnings != hadWarnings {
		wake(m.statsDue)
	}
}

// gatherFactsLocked collects the inputs for deciding whether to resync the local replicas that may be missing messages
// (suspects), except for the verdicts and the disk space. It also updates the monitor's timers. peerLostStore means that
// a peer has started with an empty store during this node's resync.
func (m *Manager) gatherFactsLocked(monitor *suspectMonitor, now time.Time) (facts suspect.Facts, peerLostStore bool) {
	store := &monitor.storeState
	facts, peerLostStore = m.describePeersLocked(store, now)
	facts.IsEmptyStart = store.IsEmptyStart()
	facts.IsListComplete = monitor.IsListComplete

	monitor.updateTimers(facts.PeersServing, now)
	facts.WaitedFor = now.Sub(monitor.peersServingSince)
	facts.ComparedFor = min(facts.WaitedFor, now.Sub(monitor.listCompletedAt))
	facts.PeersDownFor = now.Sub(monitor.peersDownSince)

	// An operator's request for a resync is valid for a limited time.
	facts.RequestAge = now.Sub(store.RequestedAt)
	facts.IsRequested = facts.RequestAge < storecheck.ResyncOrderTTL

	// After an empty start, the server restarts automatically only once. Replacements counts the orders that have
	// been carried out, including those that an operator asked for.
	facts.HasRestarted = store.IsEmptyStart() && store.Replacements > 0
	facts.RestartsInLastDay = len(store.ReplacementsInLastDay(now))

	// An automatic restart helps only if the store check, the process that replaces the files while the server is
	// stopped, can do its job.
	isCheckWorking := m.cfg.StoreReport != "" && // it is configured
		m.storeReport.Exchange == nil && // the disk hasn't been swapped under the server
		(!store.IsEmptyStart() || !store.At.IsZero()) // the time of any empty start is known
	facts.CanRestart = m.cfg.CanRestartServer && isCheckWorking && !m.storeReport.HasFailedAtStart
	facts.HasOnlyCopyInMemory = m.hasOnlyCopyInMemory
	return facts, peerLostStore
}

// updateTimers advances the three timers that limit how long a resync may wait and hold up restarts of other nodes.
// Each is stored as its start time, so setting it to now resets it:
//
//   - peersServingSince runs while both peers are in service.
//   - peersDownSince runs while they aren't.
//   - listCompletedAt runs once all suspects have been identified.
func (m *suspectMonitor) updateTimers(arePeersServing bool, now time.Time) {
	// A new suspect starts the wait afresh. If earlier suspects remain, allow that only once per minTimerResetInterval,
	// so that a series of new suspects can't prolong the wait forever.
	hasNewSuspect := m.IsListComplete && len(m.Suspects) > m.previousSuspectCount
	isFirstSuspect := m.previousSuspectCount == 0 && !m.storeState.IsResyncing()
	if hasNewSuspect && (isFirstSuspect || now.Sub(m.timersResetAt) > minTimerResetInterval) {
		m.timersResetAt = now
		m.peersServingSince = now
		m.listCompletedAt = now
	}
	m.previousSuspectCount = len(m.Suspects)

	if m.IsListComplete && m.listCompletedAt.IsZero() {
		m.listCompletedAt = now
	}
	if arePeersServing || m.peersDownSince.IsZero() {
		m.peersDownSince = now
	}

	// Hold the "peers serving" timer at zero while a peer is down, or while a new node hasn't been assigned its
	// replicas. The time limit protects against applications that prolong a resync, and they can't cause these two
	// delays.
	awaitsReplicas := m.storeState.IsEmptyStart() && !m.HasJoined
	if !arePeersServing || awaitsReplicas {
		m.peersServingSince = now
	}
}

// describePeersLocked works out whether the peers are a safe source for a resync, which replaces local replicas with
// copies from them. It fills in the fields of facts that are about the peers. store is the resync state of the local
// store.
//
// A peer that has started with an empty store may be missing messages itself. There are two results about that:
//
//   - peerLostStore: a peer started empty during this node's resync, even if it has recovered since.
//   - facts.PeerStartedEmpty: the same, or a peer hasn't recovered yet from an empty start at any time.
func (m *Manager) describePeersLocked(store *storecheck.ResyncState, now time.Time) (facts suspect.Facts, peerLostStore bool) {
	facts.Node = m.cfg.Node

	// This node's resync began when it first moved files aside (SetAsideAt), or when it started with an empty store
	// (At).
	resyncBegan := store.SetAsideAt
	if store.IsEmptyStart() {
		resyncBegan = store.At
	}

	serving := 0

	// Look only at peers that have reported recently.
	for _, p := range m.allNodes {
		if p.Node == m.cfg.Node || now.Sub(p.LastSeen) >= reporting.TTL {
			continue
		}
		if p.IsServing {
			serving++
		}

		emptyStart := m.recovery.peers[p.Node].EmptyStart

		// emptyStart.At is when the peer's store was last empty. HasDoubts means that the peer may still be missing
		// messages because of that.
		peerLostStore = peerLostStore || (store.IsResyncing() && emptyStart.At.After(resyncBegan))
		facts.PeerStartedEmpty = facts.PeerStartedEmpty || emptyStart.HasDoubts || peerLostStore
	}

	facts.PeersServing = serving >= reporting.MinServingPeers
	return facts, peerLostStore
}

// judgeSuspectsLocked decides what each suspect (a local replica that may be missing messages) needs. It returns the
// suspects to replace, as a map from stream ID to Raft group name.
//
// It also drops from monitor the suspects that need no resync, counts the verdicts on the others in facts.Verdicts, and
// sets facts.HasSpace.
func (m *Manager) judgeSuspectsLocked(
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
		// Replacing a replica can cost a consumer its position. After a start with an empty store, the local consumers
		// have no positions left to protect.
		verdict := suspect.Judge(s, comparisons[id], suspect.JudgeOptions{
			IsRequested: facts.IsRequested, ProtectConsumerPositions: !facts.IsEmptyStart,
		}, now)

		// The suspects of an empty start aren't reported by name, and have nothing that their sources didn't send.
		isFromEmptyStart := facts.IsEmptyStart && s.HasInterestRetention()
		if verdict == suspect.Replace && !isFromEmptyStart && m.awaitsVerificationLocked(id, comparisons[id]) {
			verdict = suspect.Undecided
		}

		// If the replica also has a notice about corrupt files, the repair of that corruption replaces it anyway.
		isLeftToDamageRepair := s.HasConfirmedLoss() && m.noticeLocked(id).IsBeingRepaired()

		// After a start with an empty store, every interest stream becomes a suspect again when the server restarts.
		// Remember the complete ones, so that the order can record that they need no replacement.
		if verdict == suspect.Complete && isFromEmptyStart {
			monitor.verifiedStreams = append(monitor.verifiedStreams, id)
		}
		if verdict == suspect.Complete || isLeftToDamageRepair {
			delete(monitor.Suspects, id)
			continue
		}

		// For the status that operators see, RecordVerdict substitutes a recent earlier verdict for Undecided, so that
		// the status doesn't flicker during an election.
		facts.Verdicts[monitor.RecordVerdict(id, verdict, now)]++
		// Discarding files needs the current verdict.
		if verdict == suspect.Replace {
			toReplace[id] = s.Group.Name
			bytesToCopy += uint64(s.State.Bytes)
		}
	}

	localStats := m.stats[m.cfg.Node]
	facts.HasSpace = localStats != nil && localStats.FreeBytes > 2*bytesToCopy // twice the size, because the other streams grow too
	return toReplace
}

// newOrder starts the next set of instructions for the store check, the separate process that manages replica files.
// The caller adds any replicas to replace.
//
// The main decision here is Finish, which tells the store check that the current resync is over. A resync copies
// replicas again because they may be missing messages (suspects). It is over once none of its suspects is left, even if
// unrelated ones have appeared meanwhile.
func (m *suspectMonitor) newOrder() *storecheck.ResyncOrder {
	// After a start with an empty store, every suspect belongs to the resync. Otherwise only the replicas that it has
	// copied do (SafeCopies), and they stay suspects until they have been verified.
	belongsToResync := func(id string) bool {
		return m.storeState.IsEmptyStart() || slices.Contains(m.storeState.SafeCopies, id)
	}
	isOver := m.IsListComplete && !slices.ContainsFunc(slices.Collect(maps.Keys(m.Suspects)), belongsToResync)

	return &storecheck.ResyncOrder{
		// When the store was last empty, and how often files have been replaced. The order lapses if either changes.
		At: m.storeState.At, Replacements: m.storeState.Replacements,

		Finish: m.storeState.IsResyncing() && isOver,
		Skips:  m.skips, // consumers that may have skipped messages, for the store check to save on disk
	}
}

// listUnfitReplicasLocked adds to result the local replicas that may be missing messages (suspects), so that the peers
// can be told not to copy from them. For each stream that this node shouldn't lead, it also adds the peers that should
// (successors).
//
// Suspects are normally listed by ID. But a start with an empty store puts every interest stream in question at once,
// so a single flag, hasEmptyStartSuspects, stands for those.
func (m *Manager) listUnfitReplicasLocked(
	result *resyncResult, monitor *suspectMonitor, comparisons map[string]suspect.Comparison,
) {
	// Until the suspects of an empty start have all been identified, assume that there are some.
	result.hasEmptyStartSuspects = monitor.storeState.IsEmptyStart() && !monitor.IsListComplete
	result.successors = map[string][]string{}

	for _, id := range monitor.watchedStreams() {
		s, isSuspect := monitor.Suspects[id]
		isFromEmptyStart := isSuspect && monitor.storeState.IsEmptyStart() && s.HasInterestRetention()

		// Of the suspects from an empty start, only those that a restart can replace set the flag. The others (for
		// example, in memory) stay suspects until their older messages are consumed, and are left out of both the flag
		// and the list.
		result.hasEmptyStartSuspects = result.hasEmptyStartSuspects || (isFromEmptyStart && s.IsReplaceable())
		if isSuspect && !isFromEmptyStart {
			result.suspectIDs = append(result.suspectIDs, id)
		}

		mustNotLead := isSuspect || (len(monitor.endangered) > 0 && monitor.streams[id].HasInterestRetention())
		var successors []string
		if mustNotLead {
			successors = m.chooseSuccessorsLocked(monitor.streams[id], comparisons[id])
		} else if fuller := comparisons[id].FullerPeer(); fuller != "" {
			successors = []string{fuller} // the local replica isn't a suspect, but that peer has more messages
		}
		if len(successors) > 0 {
			result.successors[id] = successors
		}
	}
}

// resyncResultLocked returns the latest result of monitorSuspects. If the store has started empty and no decision
// covers that yet, it returns a result that treats the replicas as suspects.
func (m *Manager) resyncResultLocked() resyncResult {
	store := m.storeReport.Resync
	if store.IsEmptyStart() && !m.resync.order.AppliesTo(store) {
		return resyncResult{Decision: suspect.Decide(suspect.Facts{IsEmptyStart: true}), hasEmptyStartSuspects: true}
	}
	return m.resync.resyncResult
}

// Doubts tells /healthz whether this node's replicas can be trusted to have all their messages.
//
// status describes the replicas that may be missing messages, and their repair. It is nil if there are none.
// isComparing is true from when any node rejoins the cluster until this node has compared all its replicas with their
// peers.
func (m *Manager) Doubts() (status *suspect.Status, isComparing bool) {
	m.mu.Lock()
	defer m.mu.Unlock()

	status = m.resyncResultLocked().Status

	// A rolling restart reads both this status and the warnings in the node's stats, which are published only every few
	// seconds. Right after a repair, those stats still have its warnings. Report the repair as "finishing" until newer
	// stats are out, so that the rolling restart waits for them.
	localStats := m.stats[m.cfg.Node]
	if status == nil && localStats != nil && localStats.IsRepairing && localStats.isFresh(m.cfg.Now()) {
		status = suspect.FinishingStatus()
	}

	assigned := m.assignments()
	return cmp.Or(doubtsAboutAssignments(assigned), status), m.resync.isComparing() || assigned.IsComparing
}

// addSuspectsLocked adds to a health report which of this node's replicas its peers must not trust.
func (m *Manager) addSuspectsLocked(report *Report) {
	result := m.resyncResultLocked()
	report.EmptyStart = emptyStartReport{At: m.storeReport.Resync.OrDefault().At, HasDoubts: result.hasEmptyStartSuspects}
	report.Doubted = result.suspectIDs[:min(len(result.suspectIDs), maxReportedSuspects)]
	report.IsRepairing = result.isResyncing()
}

// planResyncLocked returns the order, possibly nil, that tells the store check which replicas to replace because they
// may be missing messages. If that needs a server restart, it also adds the restart to m.recovery.restartNeeds.
func (m *Manager) planResyncLocked() *storecheck.ResyncOrder {
	result := m.resyncResultLocked()
	if result.ShouldRestart {
		// The server restarts only once for each reason, so each resync needs a reason of its own. The last field
		// provides that. It is an arbitrary ID: the time when the store was last empty, plus the number of replacements
		// so far, which grows with each resync.
		reason := restartReason{
			storecheck.SuspectStreams, // in place of a stream name: all such replicas
			storecheck.ActionReplace,
			result.order.At.UnixNano() + int64(result.order.Replacements),
		}

		// The peers must permit this restart, so that only one node is down at a time.
		m.recovery.restartNeeds = append(m.recovery.restartNeeds, restartNeed{restartReason: reason, needsPermit: true})
	}
	return result.order
}
