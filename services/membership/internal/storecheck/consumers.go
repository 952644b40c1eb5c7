package storecheck

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
)

// This file checks the consumers of a stream before the server starts. A running server keeps their state in memory,
// and verifies what it reads from their logs.
//
// Consumers need no ledger. A replica that has lost the end of its log can only make a consumer repeat messages. What
// makes it skip some is a state that is ahead of the truth.

// consumerCheck is the check of one consumer's replica.
type consumerCheck struct {
	*inspection
	isAppConsumer    bool
	name             string
	stateDir         string // the consumer's directory, inside that of its stream
	asideDir         string // for its damaged files
	highestLoggedSeq uint64 // the newest message in its Raft log; 0 if the log does not say
}

// checkConsumers checks and repairs the consumers of a stream, and returns the damage that it has found.
func (s *Store) checkConsumers(r *replica) (found []damage, err error) {
	var errs []error
	r.loggedSeqByConsumer = map[string]uint64{}
	for name, groups := range s.consumerGroups(r) {
		stateDir := filepath.Join(r.streamDir, "obs", name)
		config, _ := readConsumerConfig(stateDir) // the server does without this file
		if len(groups) > 1 || config.Replicas == 1 {
			continue // a group is left over from another consumer of this name
		}
		if r.isAppStream() && (config.Replicas == 2 || !exists(stateDir)) { // it has only two replicas, or is in memory
			continue
		}
		group := &replica{ledger: ledger{Group: groups[0]}, raftDir: filepath.Join(s.raftRoot(), groups[0])}
		c := &consumerCheck{
			inspection:    &inspection{replica: group, now: s.now(), serverStopped: true, shouldReread: rereadAll, allowsLogReset: r.isAppStream()},
			isAppConsumer: r.isAppStream(), name: name, stateDir: stateDir, asideDir: filepath.Join(s.noticeDir(r.id()), "consumers", name),
		}
		if err := errors.Join(c.check(), s.repairConsumer(c)); err != nil {
			errs = append(errs, fmt.Errorf("consumer %s: %w", name, err))
		}
		if c.highestLoggedSeq > 0 && !c.hasDamage(PartLog) {
			r.loggedSeqByConsumer[name] = c.highestLoggedSeq
		}
		for _, d := range c.findings {
			if c.isAppConsumer && d.part == PartIndex { // see parseBlockIndex
				continue
			}
			found = append(found, damage{part: PartConsumer, description: fmt.Sprintf("consumer %s: %s", name, d.description)})
		}
	}
	return found, errors.Join(errs...)
}

// consumerGroups returns the Raft groups of a stream's consumers, by name of the consumer.
func (s *Store) consumerGroups(r *replica) map[string][]string {
	out := map[string][]string{}
	for group, g := range s.groups {
		if m := g.Metadata; m.Type == "consumer" && m.Stream == r.Stream && m.Account == r.Account {
			out[m.Consumer] = append(out[m.Consumer], group)
		}
	}
	return out
}

func (c *consumerCheck) check() error {
	if exists(filepath.Join(c.raftDir, "meta.key")) {
		return errEncrypted
	}
	if err := c.checkRaft(); err != nil {
		return err
	}
	var history consumerHistory
	end, err := c.visitLog(history.add)
	c.Term = end.Term
	if err != nil {
		return err
	}
	if snapshot, _ := parseConsumerState(c.snapshot.state); !history.hasUnknownEntry {
		c.highestLoggedSeq = max(snapshot.delivered.stream, history.highestSeq)
	}
	return c.resetState(history)
}

// resetState returns the state file to where the Raft log begins. The server then applies the log to it, and so depends
// only on files with checksums. resetState does this even without a finding, because most corrupt states look valid.
func (c *consumerCheck) resetState(history consumerHistory) error {
	path := filepath.Join(c.stateDir, stateFile)
	data, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil // the server begins where the log does
	}
	state, parseErr := parseConsumerState(data) // what the disk cannot read is no state either
	isReadable := err == nil && parseErr == nil
	if !isReadable {
		c.addDamage(PartConsumer, path, "its state cannot be read")
	}
	baseData := c.baseState(history, state)
	base, err := parseConsumerState(baseData)
	switch {
	case err != nil && isReadable: // the log gives no better state
		return nil
	case err != nil:
		return os.Remove(path)
	case isReadable && state.equal(base):
		return nil
	}
	reached := max(base.delivered.stream, history.highestSeq)
	switch {
	case !isReadable:
	case c.isAppConsumer && !state.isAheadOf(reached):
		return nil
	case c.isAppConsumer: // a purge or a feature that rooms lack may have moved the state, so this is not certain to be damage
	case state.isImpossible(reached):
		c.addDamage(PartConsumer, path, "its state has reached message %d, and its Raft log only %d",
			max(state.delivered.stream, state.ackFloor.stream), reached)
	}
	return writeFile(path, baseData, 0o600, true)
}

// baseState returns the encoded state from which the Raft log leads to the present one, or nil if there is none.
func (c *consumerCheck) baseState(history consumerHistory, present consumerState) []byte {
	// A consumer that was restored, or whose logs were all set aside, has delivered more than its log says.
	hasNeverDelivered := history.firstDelivery == 0 && present.delivered.consumer == 0
	isWhole := history.firstDelivery == 1 || hasNeverDelivered
	switch {
	case c.hasDamage(PartLog), history.hasUnknownEntry:
		return nil
	case c.snapshot.path != "":
		return c.snapshot.state
	case history.startSeq > 0 && isWhole:
		return encodeStartState(history.startSeq - 1)
	}
	return nil
}

// isImpossible reports whether no server can have written this state. reached is the newest message in the consumer's log.
// A leader may write its state before its log, but then each later message is pending, or the ack floor has advanced too.
func (s consumerState) isImpossible(reached uint64) bool {
	isFloorAhead := s.ackFloor.stream > max(s.delivered.stream, reached)
	hasLeapt := s.delivered.stream > max(s.ackFloor.stream, reached) && len(s.pending) == 0
	return isFloorAhead || hasLeapt
}

// isAheadOf reports whether a consumer with this state would skip messages after reached, the newest message in its log.
func (s consumerState) isAheadOf(reached uint64) bool {
	for seq := range s.pending {
		reached = max(reached, seq)
	}
	return max(s.delivered.stream, s.ackFloor.stream) > reached
}

// repairConsumer replaces the damaged Raft files of a consumer. Its state stays when its log is set aside: if all three
// nodes do that, the consumer goes on from there.
func (s *Store) repairConsumer(c *consumerCheck) error {
	for _, d := range c.findings {
		if err := c.repairMetadataFile(d); err != nil {
			return err
		}
	}
	if !c.hasDamage(PartLog) {
		return dropMisleadingIndex(c.raftDir, c.nextLedger.Log)
	}
	if err := errors.Join(os.RemoveAll(c.asideDir), s.mkdir(c.asideDir)); err != nil {
		return err
	}
	return moveAll(c.logPaths(), c.asideDir)
}
