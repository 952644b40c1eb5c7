package streamcopy

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/data/streamio"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/applimit"
	"unibus.internal/internal/jsapi"
)

// This file decides what a run does with each stream.

// step is what is left to do with a stream.
type step int

const (
	stepNone step = iota
	stepCopy
	stepActivate // an earlier copy is still right
)

// streamPair is a stream on both sides.
type streamPair struct {
	old    *streamInfo
	here   *streamInfo // in unibus; nil if there is none
	record *record     // of here; nil if the ledger has none
}

// describeOwnData returns why the stream in unibus must not be replaced, or "" if nothing would be lost with it.
func (p streamPair) describeOwnData() string {
	if p.here == nil {
		return ""
	}
	lastSeq := p.here.State.LastSeq
	if end, isInert := p.here.inertEnd(); isInert {
		if lastSeq > end && p.here.Config.Mirror == nil {
			return "it has stored " + term.Pluralize(lastSeq-end, "message")
		}
		return ""
	}
	switch {
	case lastSeq == 0:
		return ""
	case p.record == nil || !p.record.IsActive:
		return fmt.Sprintf("it has messages up to %d, and is not known here as an unused copy", lastSeq)
	}
	return describeUse(p.record.Copy, p.here)
}

// decide returns the next step for the stream. If there is no step to take, it returns the result and its reason.
func (p streamPair) decide(isFinal bool) (next step, action Action, why string) {
	if p.here == nil {
		return stepCopy, "", ""
	}
	if p.here.Created.Equal(p.old.Created) {
		return stepNone, Refused, "both logins lead to the same stream"
	}
	isOldUnchanged := p.record != nil && p.record.Old.equal(p.old.fingerprint())
	if !p.here.isInert() {
		return p.decideForActive(isFinal, isOldUnchanged)
	}
	isIntact := isOldUnchanged && p.record.Copy.Messages == p.here.State.Messages && p.record.Copy.LastSeq == p.here.State.LastSeq &&
		len(p.here.consumers) == len(p.old.consumers) && p.record.Copy.Settings == digestSettings(p.here.Config.Raw)
	switch own := p.describeOwnData(); {
	case own != "":
		return stepNone, Refused, "in unibus " + own
	case isIntact && !isFinal:
		return stepNone, Unchanged, ""
	case isIntact && p.record.CanBeFinal && describeUse(p.record.Copy, p.here) == "":
		return stepActivate, "", ""
	}
	return stepCopy, "", ""
}

func (p streamPair) decideForActive(isFinal, isOldUnchanged bool) (next step, action Action, why string) {
	isMoved := p.record != nil && p.record.IsActive
	own := p.describeOwnData()
	if !isMoved {
		switch {
		case own != "":
			return stepNone, Refused, "in unibus " + own
		case !isFinal:
			return stepNone, Left, "a program has made it in unibus; the final run replaces it if it stays empty"
		}
		return stepCopy, "", ""
	}
	oldUse := describeUse(p.record.Old, p.old)
	isOther := p.old.Created.Sub(p.record.Old.Created).Abs() > creationTolerance || p.old.State.LastSeq < p.record.Old.LastSeq
	switch {
	case isOldUnchanged:
		return stepNone, Unchanged, ""
	case !isFinal:
		return stepNone, Left, "a final run has copied it, and a rehearsal does not undo that"
	case isOther && p.here.State.LastSeq > 0: // the copy may be all that is left of that other stream
		return stepNone, Refused, "unibus has the copy of another stream of this name"
	case own == "":
		return stepCopy, "", ""
	case oldUse == "": // the old stream has changed only because messages have expired
		return stepNone, Unchanged, ""
	}
	return stepNone, Refused, fmt.Sprintf("both sides were used since the copy: in the old cluster %s, and in unibus %s", oldUse, own)
}

// plan looks at both sides, and makes a job for each selected stream.
func (r *run) plan(ctx context.Context) error {
	names, hereNames, err := r.listStreams(ctx)
	if err != nil {
		return err
	}
	here := make([]*streamInfo, len(hereNames))
	hereErrs := make([]error, len(hereNames))
	streamio.ForEach(hereNames, maxConcurrentQueries, func(i int, name string) { here[i], hereErrs[i] = fetchCopy(ctx, r.New, name) })
	r.jobs = make([]*job, len(names))
	streamio.ForEach(names, maxConcurrentQueries, func(i int, name string) {
		j := &job{run: r, result: Result{Stream: name}}
		r.jobs[i] = j
		var err error
		if j.old, err = fetchStream(ctx, r.Old, name); err != nil {
			j.fail(r.explainOld(ctx, err))
			return
		}
		if k, exists := slices.BinarySearch(hereNames, name); exists {
			j.here = here[k]
			j.isListedWithoutReplica = here[k] == nil
			if hereErrs[k] != nil {
				j.fail(fmt.Errorf("it exists in unibus, and does not answer: %w", hereErrs[k]))
				return
			}
		}
		if found, ok := r.Ledger.find(j.here); ok {
			j.record = &found
		}
		if j.record != nil && j.record.IsActive && !j.here.isInert() {
			j.old = r.withoutServerWrites(ctx, j.record.Old, j.old)
		}
		j.step, j.result.Action, j.result.Reason = j.decide(r.Final)
		j.reviewEarlierCopy()
	})
	r.targetStreams = slices.DeleteFunc(here, func(s *streamInfo) bool { return s == nil })
	r.protectFollowers()
	return ctx.Err()
}

// fetchCopy returns a listed stream of unibus, or nil if it is only the rest of a failed upload.
func fetchCopy(ctx context.Context, c *streamio.Client, name string) (*streamInfo, error) {
	isAbsent := func() bool {
		var info streamInfo
		err := c.Query(ctx, "STREAM.INFO."+name, nil, &info)
		return jsapi.HasErrCode(err, jsapi.CodeStreamNotFound) || streamio.IsAbandonedPair(info.StreamInfo)
	}
	if isAbsent() {
		if _, err := c.IsEmpty(ctx, name, streamio.LeaderTimeout/2); err != nil { // a server that starts also denies having a stream, but not for long
			return nil, err
		}
		if isAbsent() {
			return nil, nil
		}
	}
	return fetchStream(ctx, c, name)
}

// protectFollowers deals with the mirrors and sources of streams that are replaced. The server would take a replaced origin for a new
// stream, and read it again from its start. So a mirror or sourcing stream is replaced together with its origin; if it cannot be
// replaced, the origin is not replaced either.
func (r *run) protectFollowers() {
	for hasChanged := true; hasChanged; {
		hasChanged = false
		for _, j := range r.jobs {
			if j.step != stepCopy || j.here == nil {
				continue
			}
			for _, s := range r.targetStreams {
				if s.Config.Follows(j.name()) && r.replaceFollower(j, s.name()) {
					hasChanged = true
				}
			}
		}
	}
}

// replaceFollower plans to replace the named stream together with its origin of, or else refuses to replace the origin. It reports
// whether it has changed the plan.
func (r *run) replaceFollower(of *job, name string) bool {
	follower := r.job(name)
	isReplaceable := follower != nil && follower.here != nil && (follower.result.Action == Unchanged || follower.step == stepActivate) &&
		follower.describeOwnData() == ""
	switch {
	case of.step != stepCopy, follower != nil && follower.step == stepCopy:
		return false
	case isReplaceable && r.Final:
		follower.step = stepCopy
		follower.result.Action = ""
	default:
		of.step = stepNone
		of.result.Action = Refused
		of.result.Reason = fmt.Sprintf("%s in unibus gets its messages, cannot be replaced with it, and would get them twice", name)
	}
	return true
}

// space is what streams take of an account's disk or memory, with all replicas.
type space struct {
	bus.AppReservation
	stored int64
}

func (s *space) add(of *streamInfo, replicas int) {
	stored := of.State.Bytes * int64(replicas)
	s.stored += stored
	if of.Config.MaxBytes > 0 {
		s.Reserved += of.Config.MaxBytes * int64(replicas)
	} else {
		s.Unreserved += stored
	}
}

// checkLimits returns a bus.Conflict error, before anything is written, if the account is too small.
func (r *run) checkLimits(ctx context.Context) error {
	var account jsapi.AccountInfo
	if err := r.New.Query(ctx, "INFO", nil, &account); err != nil {
		return r.explainNew(err)
	}
	var disk, memory space
	var streams, consumers int64
	add := func(s *streamInfo, replicas int) {
		streams++
		if s.Config.IsInMemory() {
			memory.add(s, replicas)
		} else {
			disk.add(s, replicas)
		}
	}
	for _, s := range r.targetStreams {
		if j := r.job(s.name()); j == nil || j.step != stepCopy {
			add(s, s.Config.Replicas)
		}
	}
	copies := r.jobsAt(stepCopy)
	for _, j := range copies {
		add(j.old, j.replicas())
		consumers = max(consumers, int64(len(j.old.consumers)))
	}
	needed := jsapi.AccountLimits{
		Disk:      max(disk.stored, disk.Reserved),
		Memory:    max(memory.stored, memory.Reserved),
		Streams:   streams,
		Consumers: consumers,
	}
	advised := needed
	advised.Disk = disk.Needed()
	advised.Memory = memory.Needed()
	limits := account.Limits
	needs := applimit.Lacking(limits, needed, advised)
	if len(needs) > 0 && len(copies) > 0 {
		return bus.E(bus.Conflict, "account %s is too small for these streams with their replicas: it needs at least %s", r.Account, strings.Join(needs, " ")).
			WithHint("an operator runs: unibusctl account set %s --%s", r.Account, bus.ShellLiteral(strings.Join(needs, " --")))
	}
	spare := streamio.SpareDisk{Limit: limits.Disk, Needed: needed.Disk}
	for _, j := range copies {
		switch {
		case j.mayHaveImporter():
			j.whyAlone = "another account may already read its shared consumer"
		case !spare.TakePair(j.original(), j.replicas()):
			j.whyAlone = streamio.AloneForRoom
		}
	}
	if limits.Disk >= 0 && disk.LacksHeadroom(limits.Disk) {
		r.notes = append(r.notes, fmt.Sprintf("disk=%dMB leaves the headroom that a full stream needs to discard old messages", megabytes(disk.Needed())))
	}
	return nil
}

func megabytes(bytes int64) int64 { return (bytes + 1<<20 - 1) >> 20 }
