package storecheck

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"unibus.internal/internal/atomicfile"
)

// This file checks a stream's consumers before the server starts. A running server keeps their state in memory, and
// verifies what it reads from their logs.
//
// Consumers need no ledger. A replica that has lost the end of its log can only make a consumer repeat messages.
// Skipping is caused by a state that is ahead of the true position.

// consumerCheck is the check of one consumer's local replica.
type consumerCheck struct {
	*inspection
	isAppConsumer    bool
	name             string
	stateDir         string // the consumer's directory, inside that of its stream
	asideDir         string // where its damaged files are moved
	highestLoggedSeq uint64 // the highest stream sequence in its Raft log; 0 if unknown
}

// checkConsumers checks and repairs the Raft files and state of r's replicated consumers, and returns the damage that
// it found. It also records how far each consumer has read in r.loggedSeqByConsumer. The server must be stopped.
func (s *Store) checkConsumers(r *replica) (findings []damage, err error) {
	var errs []error
	r.loggedSeqByConsumer = map[string]uint64{}
	for name, groups := range s.consumerGroups(r) {
		stateDir := filepath.Join(r.streamDir, "obs", name)
		config, _ := readConsumerConfig(stateDir) // the server can do without this file

		// Skip a consumer with a single replica. Also skip one with several Raft groups, because one of them is left
		// over from another consumer of this name.
		if len(groups) > 1 || config.Replicas == 1 {
			continue
		}
		if r.isAppStream() && (config.Replicas == 2 || !exists(stateDir)) { // it has only two replicas, or is stored in memory
			continue
		}

		// Reuse the Raft checks for streams, by treating the consumer's group as a replica without messages.
		raftGroup := &replica{ledger: ledger{Group: groups[0]}, raftDir: filepath.Join(s.raftRoot(), groups[0])}
		check := &consumerCheck{
			inspection: &inspection{
				replica: raftGroup, now: s.now(), serverStopped: true, shouldReread: rereadAll, allowsLogReset: r.isAppStream(),
			},
			isAppConsumer: r.isAppStream(), name: name, stateDir: stateDir,
			asideDir: filepath.Join(s.noticeDir(r.id()), "consumers", name),
		}
		if err := errors.Join(check.check(), s.repairConsumer(check)); err != nil {
			errs = append(errs, fmt.Errorf("consumer %s: %w", name, err))
		}

		// A damaged log doesn't show how far the consumer has read.
		if check.highestLoggedSeq > 0 && !check.hasDamage(PartLog) {
			r.loggedSeqByConsumer[name] = check.highestLoggedSeq
		}
		for _, finding := range check.findings {
			if check.isAppConsumer && finding.part == PartIndex { // a bad index isn't damage, because the server rebuilds it
				continue
			}
			findings = append(findings, damage{part: PartConsumer, description: fmt.Sprintf("consumer %s: %s", name, finding.description)})
		}
	}
	return findings, errors.Join(errs...)
}

// consumerGroups returns the names of the Raft groups of r's consumers, by consumer name.
func (s *Store) consumerGroups(r *replica) map[string][]string {
	groups := map[string][]string{}
	for group, meta := range s.groups {
		if m := meta.Metadata; m.Type == "consumer" && m.Stream == r.Stream && m.Account == r.Account {
			groups[m.Consumer] = append(groups[m.Consumer], group)
		}
	}
	return groups
}

// check inspects the consumer's Raft files for damage, works out from its log how far it has read, and rewinds its
// state file so that the server replays that log.
func (c *consumerCheck) check() error {
	if exists(filepath.Join(c.raftDir, "meta.key")) { // the server writes this file only if the store is encrypted
		return errEncrypted
	}
	if err := c.checkRaft(); err != nil {
		return err
	}

	var history consumerHistory
	logEnd, err := c.visitLog(history.add)
	c.Term = logEnd.Term
	if err != nil {
		return err
	}

	// The position is known only if every entry of the log was understood. An unreadable snapshot contributes 0.
	if snapshot, _ := parseConsumerState(c.snapshot.state); !history.hasUnknownEntry {
		c.highestLoggedSeq = max(snapshot.delivered.stream, history.highestSeq)
	}
	return c.resetState(history)
}

// resetState rewinds the consumer's state file to where its Raft log begins. The server then replays the log, so the
// resulting position depends only on files with checksums. For rooms this happens even if nothing looks wrong, because
// most corrupt states look valid. An application's consumer is reset only if its state is unreadable or ahead of its
// log. history summarizes the log.
func (c *consumerCheck) resetState(history consumerHistory) error {
	path := filepath.Join(c.stateDir, stateFile)
	data, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil // the server begins where the log does
	}

	state, parseErr := parseConsumerState(data) // a read error leaves no usable state either
	isReadable := err == nil && parseErr == nil
	if !isReadable {
		c.addDamage(PartConsumer, path, "its state cannot be read")
	}

	// base is the state at the start of the log.
	baseData := c.baseState(history, state)
	base, err := parseConsumerState(baseData)
	switch {
	case err != nil && isReadable: // the log gives no better state
		return nil
	case err != nil: // neither is usable
		return os.Remove(path)
	case isReadable && state.equal(base):
		return nil
	}

	// The file differs from base. Decide whether to leave it, and whether the difference counts as damage. loggedSeq is
	// the furthest that the log shows the consumer to have read.
	loggedSeq := max(base.delivered.stream, history.highestSeq)
	switch {
	case !isReadable: // already reported above
	case c.isAppConsumer && !state.isAheadOf(loggedSeq):
		return nil
	// An application's state can be ahead after a purge, or through a feature that rooms don't use. So reset it without
	// reporting damage.
	case c.isAppConsumer:
	case state.isImpossible(loggedSeq):
		c.addDamage(PartConsumer, path, "its state has reached message %d, and its Raft log only %d",
			max(state.delivered.stream, state.ackFloor.stream), loggedSeq)
	}
	return atomicfile.Write(path, baseData, 0o600, atomicfile.SyncFile)
}

// baseState returns the encoded consumer state at the point where the Raft log begins, or nil if that can't be
// determined. current is the content of the state file.
func (c *consumerCheck) baseState(history consumerHistory, current consumerState) []byte {
	// Without a snapshot, the base is the consumer's start, but only if the log goes back to the first delivery. It
	// doesn't for a consumer that was restored, or whose logs were all set aside.
	hasNeverDelivered := history.firstDelivery == 0 && current.delivered.consumer == 0
	logHasAllDeliveries := history.firstDelivery == 1 || hasNeverDelivered

	switch {
	case c.hasDamage(PartLog), history.hasUnknownEntry:
		return nil
	case c.snapshot.path != "":
		return c.snapshot.state
	case history.startSeq > 0 && logHasAllDeliveries:
		return encodeStartState(history.startSeq - 1)
	}
	return nil
}

// isImpossible reports whether no server can have written this state, given the highest stream sequence in the
// consumer's Raft log. A leader may write its state before its log, but then each later message is pending, or the ack
// floor has advanced too.
func (s consumerState) isImpossible(loggedSeq uint64) bool {
	isFloorAhead := s.ackFloor.stream > max(s.delivered.stream, loggedSeq)
	hasJumpedAhead := s.delivered.stream > max(s.ackFloor.stream, loggedSeq) && len(s.pending) == 0
	return isFloorAhead || hasJumpedAhead
}

// isAheadOf reports whether a consumer with this state would skip messages after loggedSeq, the highest stream sequence
// in its Raft log. Pending messages don't count as skipped.
func (s consumerState) isAheadOf(loggedSeq uint64) bool {
	for seq := range s.pending {
		loggedSeq = max(loggedSeq, seq)
	}
	return max(s.delivered.stream, s.ackFloor.stream) > loggedSeq
}

// repairConsumer fixes a consumer's damaged metadata files, and moves its Raft log aside if that is corrupt. The state
// file stays, so that the consumer can continue from there even if all three nodes discard their logs.
func (s *Store) repairConsumer(check *consumerCheck) error {
	for _, finding := range check.findings {
		if err := check.repairMetadataFile(finding); err != nil {
			return err
		}
	}

	if !check.hasDamage(PartLog) {
		return dropMisleadingIndex(check.raftDir, check.nextLedger.Log)
	}

	if err := errors.Join(os.RemoveAll(check.asideDir), s.mkdir(check.asideDir)); err != nil {
		return err
	}
	return moveAll(check.logPaths(), check.asideDir)
}
