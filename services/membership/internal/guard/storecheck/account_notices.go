package storecheck

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// This file maintains the damage notices for streams in application accounts, which applications can delete, recreate
// and scale at any time.

// maxReported is the number of findings that a ledger remembers as reported.
const maxReported = 64

// noticeForStream brings the damage notice of an application stream up to date, because the application may have
// deleted, recreated or scaled the stream. r is the stream's current replica, or nil.
//
// isObsolete means that both the stream and its quarantined files are gone, so there is nothing left to warn about.
func (s *Store) noticeForStream(notice DamageNotice, r *replica) (_ DamageNotice, isObsolete bool) {
	if notice.State == "" { // there is no notice
		return notice, false
	}

	// The stream is gone if it was deleted, or replaced by another with the same name.
	isGone := !notice.isAbout(r)
	if !isGone {
		notice.Created = r.App.Created
	}

	// Look for quarantined files in two directories: those moved aside at the first damage, and backups made for a
	// recovery.
	hasQuarantinedFiles := exists(s.quarantineDir(notice.Stream, firstDamageDir)) || exists(s.quarantineDir(notice.Stream, originalDir))

	switch {
	case isGone && !hasQuarantinedFiles:
		return DamageNotice{}, true
	case isGone:
		return notice.asWarningOnly(), false // nothing is left to repair
	case notice.State == StateUnrepaired: // the stream is already known to have too few replicas for a repair
		return notice, false
	case notice.State == StateInUse && r.App.Replicas > 0 && !r.isRepairable():
		// The damage awaits repair (StateInUse), but the stream has been scaled down, so none is possible. (Replicas is
		// 0 until the scaling has finished.) Keep the description of the damage, and drop everything about its repair.
		return DamageNotice{
			Stream: notice.Stream, Part: notice.Part, What: notice.What, Since: notice.Since,
			FoundAt: notice.FoundAt, Created: notice.Created, State: StateUnrepaired,
		}, false
	}

	// Tie the notice to the replica's Raft group, so that no repair applies to a later stream with the same name.
	return s.noticeForGroup(notice, r), false
}

// isAbout reports whether the notice is about r's stream, and not an earlier stream with the same name. r may be nil. A
// notice that couldn't be read applies to any stream with that name.
func (n DamageNotice) isAbout(r *replica) bool {
	if r == nil {
		return false
	}
	isSameGroup := n.Group != "" && n.Group == r.Group
	return isSameGroup || n.Created.IsZero() || n.Created.Equal(r.App.Created)
}

// removeNotice deletes a stream's damage notice, together with its quarantined files.
func (s *Store) removeNotice(id string) error { return os.RemoveAll(s.noticeDir(id)) }

// takeUnrepairedFindings handles damage in a stream that has too few replicas for a repair. It returns the notice n,
// replaced by one about the last finding in result that hasn't been reported before, if there is one.
//
// It also modifies result. It clears the findings, and lists the new ones as Reported in the state that is saved for
// the next check. That way they aren't reported again once an operator has accepted the loss.
func (n DamageNotice) takeUnrepairedFindings(result *inspection) DamageNotice {
	next := &result.nextLedger.App
	for _, finding := range result.findings {
		if slices.Contains(next.Reported, finding.description) || len(next.Reported) == maxReported {
			continue
		}

		// Clip forces a copy, because the slice is shared with the previous check's state.
		next.Reported = append(slices.Clip(next.Reported), finding.description)

		// A notice that the whole stream was emptied outranks later findings.
		if n.State == StateUnrepaired && n.Part == PartEmptied {
			continue
		}

		now := result.now.UTC().Truncate(time.Millisecond)
		n = DamageNotice{
			Stream: result.id(), Part: finding.part, What: finding.description,
			Since: now, FoundAt: now, Created: next.Created, State: StateUnrepaired,
		}
	}

	result.findings = nil
	return n
}

// hasUnreportedFindings reports whether the inspection has found damage that takeUnrepairedFindings hasn't recorded
// before.
func (in *inspection) hasUnreportedFindings() bool {
	return len(in.App.Reported) < maxReported &&
		slices.ContainsFunc(in.findings, func(d damage) bool { return !slices.Contains(in.App.Reported, d.description) })
}

// describeSingleReplicaConsumers lists the stream's durable consumers that have their only replica on this node, with
// their positions. The server rewinds such a consumer to the start when it finds the stream empty. The result is "" if
// there are none.
func describeSingleReplicaConsumers(streamDir string) string {
	const maxListed = 5

	// nats-server keeps a stream's consumers in the directory "obs".
	names, _ := listDir(filepath.Join(streamDir, "obs")) // anything unreadable is left out, here and below
	var descriptions []string
	for _, name := range names {
		dir := filepath.Join(streamDir, "obs", name)
		config, _ := readConsumerConfig(dir)
		data, _ := os.ReadFile(filepath.Join(dir, stateFile))
		state, _ := parseConsumerState(data)
		if config.Replicas == 1 && config.Durable != "" && state.delivered.stream > 0 {
			descriptions = append(descriptions, fmt.Sprintf("%s, which had finished up to message %d", name, state.ackFloor.stream))
		}
	}

	if len(descriptions) > maxListed {
		descriptions = append(descriptions[:maxListed], fmt.Sprintf("%d more", len(descriptions)-maxListed))
	}
	return strings.Join(descriptions, "; ")
}
