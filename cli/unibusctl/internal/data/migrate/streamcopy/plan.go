package streamcopy

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/data/streamio"
	"unibus.internal/internal/account/applimit"
	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/wording"
)

// This file decides what a run does with each stream.

// step is the work that remains for a stream.
type step int

const (
	stepNone step = iota
	stepCopy
	stepActivate // an earlier copy is still up to date, and only needs activating
)

// streamPair is a stream in the old cluster, together with the stream of the same name in unibus.
type streamPair struct {
	old    *streamInfo
	unibus *streamInfo // nil if unibus doesn't have the stream
	record *record     // the ledger's record of the stream in unibus; nil if there is none
}

// whyNotReplaceable describes the data that would be lost by replacing the stream in unibus. It returns "" if the
// stream doesn't exist, has never had a message, or is a copy that no application has used.
func (p streamPair) whyNotReplaceable() string {
	if p.unibus == nil {
		return ""
	}

	lastSeq := p.unibus.State.LastSeq

	// An inactive copy is marked with the last sequence that was copied into it. Anything after that was stored later.
	if copiedSeq, isInactive := p.unibus.inactiveCopyEnd(); isInactive {
		if lastSeq > copiedSeq && p.unibus.Config.Mirror == nil { // a mirror's new messages also exist in its origin
			return "it has stored " + wording.Pluralize(lastSeq-copiedSeq, "message")
		}
		return ""
	}

	switch {
	case lastSeq == 0:
		return ""
	case p.record == nil || !p.record.IsActive:
		return fmt.Sprintf("it has messages up to %d, and is not known here as an unused copy", lastSeq)
	}
	return describeActivity(p.record.Copy, p.unibus) // an activated copy: "" unless it has been used since
}

// hasActivatedCopy reports whether the stream in unibus is a copy that a final run has activated.
func (p streamPair) hasActivatedCopy() bool {
	return p.unibus != nil && !p.unibus.isInactiveCopy() && p.record != nil && p.record.IsActive
}

// decide compares the two sides and returns the next step for the stream. isFinal is false in a rehearsal. If the step
// is stepNone, action and reason give the stream's result.
func (p streamPair) decide(isFinal bool) (next step, action Action, reason string) {
	if p.unibus == nil {
		return stepCopy, "", ""
	}
	if p.unibus.Created.Equal(p.old.Created) { // a copy never has the same creation time
		return stepNone, Refused, "both logins lead to the same stream"
	}

	// The ledger's record has the state of both sides (Old and Copy) at the time of the last copy.
	isOldUnchanged := p.record != nil && p.record.Old.equal(p.old.fingerprint())
	if !p.unibus.isInactiveCopy() {
		return p.decideForActive(isFinal, isOldUnchanged)
	}

	// The stream in unibus is an inactive copy from an earlier run. Reuse it if neither side has changed since then.
	isIntact := isOldUnchanged && p.record.Copy.Messages == p.unibus.State.Messages &&
		p.record.Copy.LastSeq == p.unibus.State.LastSeq &&
		len(p.unibus.consumers) == len(p.old.consumers) && p.record.Copy.Settings == digestSettings(p.unibus.Config.Raw)
	switch obstacle := p.whyNotReplaceable(); {
	case obstacle != "":
		return stepNone, Refused, "in unibus " + obstacle
	case isIntact && !isFinal: // a rehearsal has nothing to do
		return stepNone, Unchanged, ""
	case isIntact && p.record.CanBeFinal && describeActivity(p.record.Copy, p.unibus) == "":
		return stepActivate, "", ""
	}
	return stepCopy, "", ""
}

// decideForActive chooses the next step when the stream in unibus is live: either an application created it, or a final
// run has activated its copy. isOldUnchanged says whether the old stream still matches the ledger. If the step is
// stepNone, action and reason give the stream's result.
func (p streamPair) decideForActive(isFinal, isOldUnchanged bool) (next step, action Action, reason string) {
	obstacle := p.whyNotReplaceable()
	if !p.hasActivatedCopy() {
		switch {
		case obstacle != "":
			return stepNone, Refused, "in unibus " + obstacle
		case !isFinal:
			return stepNone, Left, "a program has made it in unibus; the final run replaces it if it stays empty"
		}
		return stepCopy, "", ""
	}

	// A final run has copied the stream before. Copy it again only if the old stream has changed and nothing would be
	// lost.
	oldActivity := describeActivity(p.record.Old, p.old)
	wasOldRecreated := p.old.Created.Sub(p.record.Old.Created).Abs() > creationTolerance || p.old.State.LastSeq < p.record.Old.LastSeq
	switch {
	case isOldUnchanged:
		return stepNone, Unchanged, ""
	case !isFinal:
		return stepNone, Left, "a final run has copied it, and a rehearsal does not undo that"
	case wasOldRecreated && p.unibus.State.LastSeq > 0: // the copy may be all that is left of the earlier stream
		return stepNone, Refused, "unibus has the copy of another stream of this name"
	case obstacle == "":
		return stepCopy, "", ""
	case oldActivity == "": // the old stream has changed only because messages have expired
		return stepNone, Unchanged, ""
	}
	return stepNone, Refused, fmt.Sprintf("both sides were used since the copy: in the old cluster %s, and in unibus %s", oldActivity, obstacle)
}

// plan reads the streams on both sides, and creates a job with a next step for each selected stream. An error in one
// stream fails only that stream's job.
func (r *run) plan(ctx context.Context) error {
	names, unibusNames, err := r.listStreams(ctx)
	if err != nil {
		return err
	}

	unibusStreams := make([]*streamInfo, len(unibusNames))
	unibusErrs := make([]error, len(unibusNames))
	streamio.ForEach(unibusNames, maxConcurrentQueries, func(i int, name string) {
		unibusStreams[i], unibusErrs[i] = fetchUnibusStream(ctx, r.New, name)
	})

	r.jobs = make([]*job, len(names))
	streamio.ForEach(names, maxConcurrentQueries, func(i int, name string) {
		j := &job{run: r, result: Result{Stream: name}}
		r.jobs[i] = j
		var err error
		if j.old, err = fetchStream(ctx, r.Old, name); err != nil {
			j.fail(r.wrapOldError(ctx, err))
			return
		}

		if k, exists := slices.BinarySearch(unibusNames, name); exists {
			j.unibus = unibusStreams[k]
			j.isListedWithoutReplica = unibusStreams[k] == nil
			if unibusErrs[k] != nil {
				j.fail(fmt.Errorf("it exists in unibus, and does not answer: %w", unibusErrs[k]))
				return
			}
		}

		j.planNextStep(ctx)
	})

	r.unibusStreams = slices.DeleteFunc(unibusStreams, func(s *streamInfo) bool { return s == nil })
	r.planDependentStreams()
	return ctx.Err()
}

// planNextStep decides what to do with the stream, from its state on both sides and the ledger's record of its copy.
func (j *job) planNextStep(ctx context.Context) {
	if entry, ok := j.run.Ledger.find(j.unibus); ok {
		j.record = &entry
	}

	// The old server may have stored messages of its own since the final copy. They don't make the copy out of
	// date.
	if j.record != nil && j.record.IsActive && !j.unibus.isInactiveCopy() {
		j.old = j.run.withoutServerWrites(ctx, j.record.Old, j.old)
	}

	j.step, j.result.Action, j.result.Reason = j.decide(j.run.Final)
	j.reviewEarlierCopy()
}

// fetchUnibusStream returns a stream that unibus lists, with its consumers. It returns nil without an error if the listing is
// only a leftover from a failed upload.
func fetchUnibusStream(ctx context.Context, c *streamio.Client, name string) (*streamInfo, error) {
	seemsAbsent := func() bool {
		var info streamInfo
		err := c.Query(ctx, "STREAM.INFO."+name, nil, &info)
		return jsapi.HasErrCode(err, jsapi.CodeStreamNotFound) || streamio.IsAbandonedPair(info.StreamInfo)
	}

	if seemsAbsent() {
		// A server that is starting also briefly denies having a stream. IsEmpty is called only because it waits for
		// that to pass.
		if _, err := c.IsEmpty(ctx, name, streamio.LeaderTimeout/2); err != nil {
			return nil, err
		}
		if seemsAbsent() {
			return nil, nil
		}
	}

	return fetchStream(ctx, c, name)
}

// planDependentStreams adjusts the plan for the streams in unibus that mirror or source a stream (their origin) that
// will be replaced. The server would treat the replaced origin as a new stream, and read it again from the start. So
// each such stream is replaced together with its origin, and if that isn't possible, the origin isn't replaced either.
func (r *run) planDependentStreams() {
	// A change can affect further streams, so repeat until the plan is stable.
	for hasChanged := true; hasChanged; {
		hasChanged = false
		for _, j := range r.jobs {
			if j.step != stepCopy || j.unibus == nil {
				continue
			}
			for _, s := range r.unibusStreams {
				if s.Config.Follows(j.name()) && r.replaceWithOrigin(j, s.name()) {
					hasChanged = true
				}
			}
		}
	}
}

// replaceWithOrigin adjusts the plan for a dependent stream: the named stream in unibus, which mirrors or sources a
// stream that origin's job will replace. It would get all messages twice. So this plans to replace the dependent stream
// too, or else cancels the origin's replacement. It reports whether it changed the plan.
func (r *run) replaceWithOrigin(origin *job, name string) bool {
	dependent := r.job(name)

	// The dependent stream can be replaced if it is an earlier copy that this run would have kept, and nothing in it
	// would be lost.
	isReplaceable := dependent != nil && dependent.unibus != nil && (dependent.result.Action == Unchanged || dependent.step == stepActivate) &&
		dependent.whyNotReplaceable() == ""

	switch {
	case origin.step != stepCopy, dependent != nil && dependent.step == stepCopy:
		return false // the origin is no longer being replaced, or both streams already are
	case isReplaceable && r.Final:
		dependent.step = stepCopy
		dependent.result.Action = ""
	default:
		origin.step = stepNone
		origin.result.Action = Refused
		origin.result.Reason = fmt.Sprintf("%s in unibus gets its messages, cannot be replaced with it, and would get them twice", name)
	}
	return true
}

// storageUsage is how much of an account's disk or memory its streams need, counting all replicas.
type storageUsage struct {
	bus.AppReservation
	stored int64
}

func (s *storageUsage) add(info *streamInfo, replicas int) {
	stored := int64(info.State.Bytes) * int64(replicas)
	s.stored += stored
	if info.Config.MaxBytes > 0 {
		s.Reserved += info.Config.MaxBytes * int64(replicas)
	} else {
		s.Unreserved += stored
	}
}

// checkLimitsAndPlanUploads makes sure, before anything is written, that the streams fit into the unibus account. If
// they don't, it returns a bus.Conflict error that says which limits to raise. If they do, it shares out the disk space
// that is left over, to speed up the uploads.
func (r *run) checkLimitsAndPlanUploads(ctx context.Context) error {
	var account jsapi.AccountInfo
	if err := r.New.Query(ctx, "INFO", nil, &account); err != nil {
		return r.wrapUnibusError(err)
	}

	// Add up the streams that will stay in unibus, and those that will be copied.
	var disk, memory storageUsage
	var streams, maxConsumers int64
	add := func(s *streamInfo, replicas int) {
		streams++
		if s.Config.IsInMemory() {
			memory.add(s, replicas)
		} else {
			disk.add(s, replicas)
		}
	}
	for _, s := range r.unibusStreams {
		if j := r.job(s.name()); j == nil || j.step != stepCopy {
			add(s, s.Config.Replicas)
		}
	}
	copies := r.jobsAt(stepCopy)
	for _, j := range copies {
		add(j.old, j.targetReplicas())
		maxConsumers = max(maxConsumers, j.requiredConsumerLimit())
	}

	// The minimum limits cover what the streams store now, and what they reserve with max_bytes.
	minimum := jsapi.AccountLimits{
		Disk:      max(disk.stored, disk.Reserved),
		Memory:    max(memory.stored, memory.Reserved),
		Streams:   streams,
		Consumers: maxConsumers,
	}

	// If a limit is below the minimum, advise more: the storage that the streams need to fill up and still accept
	// messages.
	advised := minimum
	advised.Disk = disk.Needed()
	advised.Memory = memory.Needed()
	limits := account.Limits
	shortfalls := applimit.Lacking(limits, minimum, advised) // settings such as "disk=300MB"
	if len(shortfalls) > 0 && len(copies) > 0 {
		return bus.E(bus.Conflict, "account %s is too small for these streams with their replicas: it needs at least %s", r.Account, strings.Join(shortfalls, " ")).
			WithHint("an operator runs: unibusctl account set %s --%s", r.Account, bus.ShellLiteral(strings.Join(shortfalls, " --")))
	}

	reservePairs(copies, streamio.SpareDisk{Limit: limits.Disk, Needed: minimum.Disk})

	if limits.Disk >= 0 && disk.LacksHeadroom(limits.Disk) { // a negative limit means none
		r.notes = append(r.notes, fmt.Sprintf("disk=%dMB leaves the headroom that a full stream needs to discard old messages", megabytes(disk.Needed())))
	}
	return nil
}

// reservePairs shares out the spare disk space that uploading to two replicas at once needs, which is faster. A stream
// that can't be uploaded this way gets a singleReplicaReason.
func reservePairs(copies []*job, spare streamio.SpareDisk) {
	for _, j := range copies {
		switch {
		case j.mayFeedOtherAccount():
			j.singleReplicaReason = "another account may already read its shared consumer"
		case !spare.ReservePair(j.describeOldStream(), j.targetReplicas()):
			j.singleReplicaReason = streamio.NoSpaceForPair
		}
	}
}

// requiredConsumerLimit returns the lowest consumer limit of an account that can hold the stream's copy.
func (j *job) requiredConsumerLimit() int64 {
	consumers := len(j.old.consumers)
	if applimit.FitsNoAccount(j.old.Config.MaxConsumers) { // the copy drops the setting
		return int64(consumers)
	}

	// The server rejects a stream whose max_consumers exceeds the account's limit, even if it has no consumers.
	return int64(max(consumers, j.old.Config.MaxConsumers))
}

func megabytes(bytes int64) int64 { return (bytes + 1<<20 - 1) >> 20 }
