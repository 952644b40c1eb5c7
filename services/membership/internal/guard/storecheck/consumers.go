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

		// An application can also create consumers with two replicas, which have too few peers for a repair, and
		// consumers in memory, which have no directory. Skip those too.
		if r.isAppStream() && (config.Replicas == 2 || !exists(stateDir)) {
			continue
		}

		// Reuse the Raft checks for streams. They work on an inspection of a replica, so present the consumer's Raft
		// group as a replica without messages.
		raftGroup := &replica{Group: groups[0], raftDir: filepath.Join(s.raftRoot(), groups[0])}
		check := &consumerCheck{
			inspection: &inspection{
				replica: raftGroup, now: s.now(), serverStopped: true, shouldReread: rereadAll, allowsLogReset: r.isAppStream(),
			},
			isAppConsumer: r.isAppStream(), name: name, stateDir: stateDir,
			asideDir: filepath.Join(s.noticeDir(r.id()), "consumers", name),
		}

		// Repair whatever the check has found, even if it failed partway.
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

// resetState rewinds the consumer's state file to where its Raft log begins (base). The server then replays the log, so
// the resulting position depends only on files with checksums. history summarizes the log.
//
// The file is overwritten with base in these cases:
//
//   - It is unreadable.
//   - It belongs to a room's consumer, even if nothing looks wrong, because most corrupt states look valid.
//   - It belongs to an application's consumer, and is ahead of the log.
//
// If the log yields no base, a readable file is kept, and an unreadable one is deleted.
func (c *consumerCheck) resetState(history consumerHistory) error {
	path := filepath.Join(c.stateDir, stateFile)
	data, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil // the server begins where the log does
	}

	state, parseErr := parseConsumerState(data) // a read error leaves no usable state either
	isReadable := err == nil && parseErr == nil
	if !isReadable {
		c.addFileDamage(PartConsumer, path, "its state cannot be read")
	}

	// Parsing fails if the log yields no base.
	baseData := c.baseState(history, state)
	base, err := parseConsumerState(baseData)
	switch {
	case err != nil && isReadable: // no base, so keep the file
		return nil
	case err != nil: // no base, and no usable file
		return os.Remove(path)
	case isReadable && state.equal(base): // nothing to rewind
		return nil
	}

	// The file differs from base. loggedSeq is the furthest that the log shows the consumer to have read.
	loggedSeq := max(base.delivered.stream, history.highestSeq)
	switch {
	case !isReadable: // overwrite; the damage was reported above
	case c.isAppConsumer && !state.isAheadOf(loggedSeq): // keep the file
		return nil
	case c.isAppConsumer: // overwrite, but report no damage: a purge, or a feature that rooms don't use, can put it ahead
	case state.isImpossible(loggedSeq): // overwrite, and report damage
		c.addFileDamage(PartConsumer, path, "its state has reached message %d, and its Raft log only %d",
			max(state.delivered.stream, state.ackFloor.stream), loggedSeq)
	}

	// A room's consumer that matched no case is overwritten too.
	return atomicfile.Write(path, baseData, 0o600, atomicfile.SyncFile)
}

// baseState returns the encoded consumer state at the point where the Raft log begins, or nil if that can't be
// determined. history summarizes the log, and current is the content of the state file.
//
// The base is the Raft snapshot if there is one. Otherwise it is the state of a new consumer, but only if the log goes
// back to the consumer's first delivery. It doesn't if the consumer was restored from a backup, or all nodes have
// discarded its log as corrupt.
func (c *consumerCheck) baseState(history consumerHistory, current consumerState) []byte {
	// A consumer numbers its deliveries from 1. firstDelivery is the first such number in the log, or 0 if there is
	// none.
	hasNeverDelivered := history.firstDelivery == 0 && current.delivered.consumer == 0
	logHasAllDeliveries := history.firstDelivery == 1 || hasNeverDelivered

	switch {
	case c.hasDamage(PartLog), history.hasUnknownEntry:
		return nil
	case c.snapshot.path != "":
		return c.snapshot.state
	case history.startSeq > 0 && logHasAllDeliveries:
		// startSeq is the stream message at which the consumer began. If that is 50, a new consumer has passed
		// everything up to 49.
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

// repairConsumer repairs the Raft files of a consumer that has just been checked. It fixes damaged index, term and
// peers files, and moves the log aside if that is corrupt.
//
// The consumer's state file stays, so that it can continue from there even if all three nodes discard their logs.
func (s *Store) repairConsumer(check *consumerCheck) error {
	for _, finding := range check.findings {
		if err := check.repairMetadataFile(finding); err != nil {
			return err
		}
	}

	// An intact log may still end in a half-written entry after a crash. The log's index.db could then make the server
	// append in the wrong place, so delete that index in such a case. nextLedger.Log lists the log's block files.
	if !check.hasDamage(PartLog) {
		return dropMisleadingIndex(check.raftDir, check.nextLedger.Log)
	}

	// Move the corrupt log aside, replacing any that was moved there before.
	if err := errors.Join(os.RemoveAll(check.asideDir), s.mkdir(check.asideDir)); err != nil {
		return err
	}
	return moveAll(check.logPaths(), check.asideDir)
}
