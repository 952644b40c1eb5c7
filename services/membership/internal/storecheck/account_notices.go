package storecheck

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// This file keeps the notices about streams of application accounts, which programs delete, make again and scale at any time.

// maxReported is the number of findings that a ledger remembers as reported.
const maxReported = 64

// noticeForStream returns the notice of a stream of an account as it applies now. r is the stream's replica, and may be nil. isOver
// means that the stream is gone with all files that the notice was about, so that nothing is left to warn of.
func (s *Store) noticeForStream(n DamageNotice, r *replica) (_ DamageNotice, isOver bool) {
	if n.State == "" {
		return n, false
	}
	isGone := !n.isAbout(r)
	if !isGone {
		n.Created = r.App.Created
	}
	hasFiles := exists(s.quarantineDir(n.Stream, firstDir)) || exists(s.quarantineDir(n.Stream, originalDir))
	switch {
	case isGone && !hasFiles:
		return DamageNotice{}, true
	case isGone:
		return n.asWarningOnly(), false
	case n.State == StateUnrepaired:
		return n, false
	case n.State == StateInUse && r.App.Replicas > 0 && !r.isRepairable():
		return DamageNotice{
			Stream: n.Stream, Part: n.Part, What: n.What, Since: n.Since, FoundAt: n.FoundAt, Created: n.Created, State: StateUnrepaired,
		}, false
	}
	return s.noticeForGroup(n, r), false
}

// isAbout reports whether a notice is about the stream of this replica, which may be nil, and not about an earlier stream of that
// name. A notice that could not be read applies to any stream of that name.
func (n DamageNotice) isAbout(r *replica) bool {
	if r == nil {
		return false
	}
	isSameGroup := n.Group != "" && n.Group == r.Group
	return isSameGroup || n.Created.IsZero() || n.Created.Equal(r.App.Created)
}

// removeNotice deletes a notice with the files that it has kept.
func (s *Store) removeNotice(id string) error { return os.RemoveAll(s.noticeDir(id)) }

// withUnrepairedFindings returns the notice after an inspection of a stream with fewer than three replicas. It moves the findings from the
// inspection into the ledger, so that they are not reported again once an operator has accepted the loss.
func (n DamageNotice) withUnrepairedFindings(in *inspection) DamageNotice {
	next := &in.nextLedger.App
	for _, d := range in.findings {
		if slices.Contains(next.Reported, d.description) || len(next.Reported) == maxReported {
			continue
		}
		next.Reported = append(slices.Clip(next.Reported), d.description)
		if n.State == StateUnrepaired && n.Part == PartEmptied {
			continue
		}
		now := in.now.UTC().Truncate(time.Millisecond)
		n = DamageNotice{
			Stream: in.id(), Part: d.part, What: d.description, Since: now, FoundAt: now, Created: next.Created, State: StateUnrepaired,
		}
	}
	in.findings = nil
	return n
}

// hasUnreportedFindings reports whether an inspection has found something that withUnrepairedFindings has not seen before.
func (in *inspection) hasUnreportedFindings() bool {
	return len(in.App.Reported) < maxReported &&
		slices.ContainsFunc(in.findings, func(d damage) bool { return !slices.Contains(in.App.Reported, d.description) })
}

// describeSingleReplicaConsumers names the durable consumers of a stream that have their only replica on this node, with their positions.
// The server moves such a consumer back to the start when it finds the stream empty. It returns "" if there are none.
func describeSingleReplicaConsumers(streamDir string) string {
	const maxNamed = 5
	names, _ := listDir(filepath.Join(streamDir, "obs")) // what cannot be read is not named
	var lone []string
	for _, name := range names {
		dir := filepath.Join(streamDir, "obs", name)
		config, _ := readConsumerConfig(dir)
		data, _ := os.ReadFile(filepath.Join(dir, stateFile))
		state, _ := parseConsumerState(data)
		if config.Replicas == 1 && config.Durable != "" && state.delivered.stream > 0 {
			lone = append(lone, fmt.Sprintf("%s, which had finished up to message %d", name, state.ackFloor.stream))
		}
	}
	if len(lone) > maxNamed {
		lone = append(lone[:maxNamed], fmt.Sprintf("%d more", len(lone)-maxNamed))
	}
	return strings.Join(lone, "; ")
}
