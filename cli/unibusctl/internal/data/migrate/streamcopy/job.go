package streamcopy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"unibus.internal/bus/stream"
	"unibus.internal/cli/unibusctl/internal/data/streamio"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/jsapi"
)

// This file copies one stream.

const (
	// maxAttempts allows for a node that dies on either side.
	maxAttempts = 3
	// retryInterval is longer than the servers go on counting the space of a deleted stream.
	retryInterval = 2 * time.Second
	// settleTimeout limits the wait for restored consumers to show their state.
	settleTimeout = 20 * time.Second
	// progressBytes is how much is copied between two reports of the progress.
	progressBytes = 256 << 10
)

// verdict is an error that another attempt would not change.
type verdict struct {
	action Action
	why    string
}

func (v *verdict) Error() string { return v.why }

type job struct {
	streamPair
	run                    *run
	step                   step
	result                 Result
	isListedWithoutReplica bool              // unibus lists the stream, but no server has it
	hasEarlyReader         bool              // a mirror or source of it is copied at the same time
	whyAlone               string            // see streamio.Writer
	originEnds             map[string]uint64 // the last sequences of its origins in the old account

	// These fields are set anew by each attempt.
	writer           *streamio.Writer
	canBeFinal       bool
	sent             uint64 // messages
	lastSent         streamio.Message
	progress         int64
	mustReadOneByOne bool
	took             copyTime
	unplaced         map[string]sharedPosition // see record
}

func (j *job) name() string { return j.result.Stream }

func (j *job) note(format string, args ...any) {
	j.result.Notes = append(j.result.Notes, fmt.Sprintf(format, args...))
}

func (j *job) log(text string) {
	j.run.mu.Lock()
	defer j.run.mu.Unlock()
	j.run.Log("%s: %s", j.name(), text)
}

func (j *job) isDone() bool {
	return slices.Contains([]Action{Copied, Activated, Unchanged}, j.result.Action)
}

// fail ends the job, unless err is nil or it has ended.
func (j *job) fail(err error) {
	if err == nil || j.result.Action != "" {
		return
	}
	j.result.Action = Failed
	j.result.Reason = err.Error()
	if v, ok := errors.AsType[*verdict](err); ok {
		j.result.Action = v.action
	}
}

func (j *job) report(ctx context.Context) {
	if j.old != nil {
		j.result.Messages = j.old.State.Messages
		j.result.Bytes = j.old.State.Bytes
		j.result.Consumers = len(j.old.consumers)
	}
	if ctx.Err() != nil && !j.isDone() {
		return
	}
	j.run.mu.Lock()
	defer j.run.mu.Unlock()
	j.run.Done(j.result)
}

// findOriginEnds notes where the copies of the stream's origins end. It returns an error if unibus lacks messages that an origin has in the
// old cluster: the stream could then be ahead of its origin, and would skip the messages that next get those sequences.
func (j *job) findOriginEnds(ctx context.Context, group []*job) error {
	if !j.run.Final {
		return nil
	}
	j.originEnds = map[string]uint64{}
	for _, o := range j.old.Config.Origins() {
		if o.External != nil {
			continue
		}
		old, err := fetchState(ctx, j.run.Old, o.Name, nil)
		if jsapi.HasErrCode(err, jsapi.CodeStreamNotFound) {
			continue
		}
		if err != nil {
			return j.run.wrapOldError(ctx, err)
		}
		j.originEnds[o.Name] = old.State.LastSeq
		if slices.Contains(group, j.run.job(o.Name)) { // they source each other
			continue
		}
		here, err := fetchState(ctx, j.run.New, o.Name, nil)
		if err != nil && !jsapi.HasErrCode(err, jsapi.CodeStreamNotFound) {
			return err
		}
		record, _ := j.run.Ledger.find(here)
		isActive := record.IsActive && !here.isInactiveCopy()
		switch {
		case !isActive && j.run.job(o.Name) == nil:
			return &verdict{Refused, fmt.Sprintf("its origin %s must be copied with it", o.Name)}
		case !isActive:
			return fmt.Errorf("its origin %s has not been copied", o.Name)
		case record.Old.LastSeq != old.State.LastSeq:
			return &verdict{InUse, fmt.Sprintf("its origin %s has stored messages since it was copied", o.Name)}
		}
	}
	return nil
}

// do takes the steps that the plan has left.
func (j *job) do(ctx context.Context) error {
	if err := j.waitForSourcingConsumers(ctx); err != nil {
		return err
	}
	if j.step == stepActivate {
		// Fetch the stream again, because it may have changed since the plan.
		old, err := fetchStream(ctx, j.run.Old, j.name())
		if err != nil {
			return j.run.wrapOldError(ctx, err)
		}
		if j.record.Old.equal(old.fingerprint()) {
			j.result.Notes = j.record.Notes
			j.writer = j.newWriter(maps.Clone(j.record.Changes))
			return j.finish(ctx, Activated)
		}
	}
	for attempt := 1; ; attempt++ {
		err := j.copyOnce(ctx)
		if err == nil {
			return j.finish(ctx, Copied)
		}
		if j.writer != nil && streamio.IsUnreachable(err) {
			j.writer.RemoveStranded(ctx)
		}
		tooLarge, isTooLarge := errors.AsType[*streamio.TooLargeError](err)
		switch {
		case jsapi.HasErrCode(err, jsapi.CodeStreamExists):
			return &verdict{Refused, "somebody has made it in unibus meanwhile"}
		case isTooLarge:
			return &verdict{Refused, tooLarge.Error()}
		case errors.As(err, new(*verdict)), ctx.Err() != nil:
			return err
		case attempt == maxAttempts && streamio.IsRefusal(err):
			return &verdict{Refused, err.Error()}
		case attempt == maxAttempts:
			return err
		}
		j.log(fmt.Sprintf("%v; trying again", err))
		j.run.addProgress(-j.progress)
		if err := stream.Pause(ctx, retryInterval); err != nil {
			return err
		}
	}
}

// copyOnce makes an inert copy, reads it back, and puts it into the ledger.
func (j *job) copyOnce(ctx context.Context) error {
	if err := j.transfer(ctx); err != nil {
		return err
	}
	began := time.Now()
	if err := j.writer.Replicate(ctx); err != nil {
		return err
	}
	j.took.Replication = time.Since(began)
	j.takeNotes()
	return j.recordCopy(ctx)
}

func (j *job) takeNotes() {
	j.result.Notes = append(j.result.Notes, j.writer.Notes...)
	j.writer.Notes = nil
}

func (j *job) isLarge() bool { return j.old.State.Bytes > largeStreamBytes }

// transfer returns when one replica has all messages.
func (j *job) transfer(ctx context.Context) error {
	if j.isLarge() {
		j.run.largeTransfer.Lock()
		defer j.run.largeTransfer.Unlock()
	}
	j.run.transfers <- struct{}{}
	defer func() { <-j.run.transfers }()
	began := time.Now()
	defer func() { j.took.Transfer = time.Since(began) }()
	j.progress = 0
	j.result.Notes = nil
	if j.run.Final && len(j.old.Config.Origins()) > 0 {
		j.waitForOrigins(ctx, j.run.Old, func(name string) bool { _, exists := j.originEnds[name]; return exists })
	}
	old, err := fetchStream(ctx, j.run.Old, j.name())
	if err != nil {
		return j.run.wrapOldError(ctx, err)
	}
	j.old = old
	j.canBeFinal = j.run.Final || !old.Config.IsSelfDriven()
	j.writer = j.newWriter(j.chooseChanges())
	r, err := newReader(ctx, j.run.Old, old)
	if err != nil {
		return j.run.wrapOldError(ctx, err)
	}
	r.isOneByOne = r.isOneByOne || j.mustReadOneByOne
	if err := j.placeConsumers(ctx, r); err != nil {
		return j.run.wrapOldError(ctx, err)
	}
	nc, err := j.run.New.Conn(ctx)
	if err != nil {
		return err
	}
	j.writer.MaxPayload = int(nc.MaxPayload())
	if j.writer.Sources, err = j.findSources(ctx, r); err != nil {
		return j.run.wrapOldError(ctx, err)
	}
	if err := j.checkOriginsUnused(ctx); err != nil {
		return err
	}
	if err := j.removeEarlier(ctx); err != nil {
		return err
	}
	j.collectSharedPositions()
	if err := j.positionSharedConsumers(ctx); err != nil && !errors.Is(err, errOriginMissing) { // positionRemainingConsumers reports that
		return err
	}
	j.isListedWithoutReplica = true // from now on unibus may list the stream, even if the upload fails
	if err := j.writer.Upload(ctx, func(add func(streamio.Message) error) error { return j.send(ctx, r, add) }); err != nil {
		return err
	}
	messages, isSame, err := j.writer.ReadBack(ctx)
	switch {
	case err != nil:
		return fmt.Errorf("the copy cannot be read back: %w", err)
	case !isSame:
		return j.compareRest(messages, j.sent)
	}
	return nil
}

// send calls add for the messages of the old stream, and returns nil only if they were all.
func (j *job) send(ctx context.Context, r *reader, add func(streamio.Message) error) error {
	j.sent = 0
	var unreported int64
	var uploadErr error
	err := r.read(ctx, func(m streamio.Message) error {
		j.sent++
		j.lastSent = m
		if unreported += m.StoredBytes(); unreported >= progressBytes {
			j.addProgress(unreported)
			unreported = 0
		}
		uploadErr = add(m)
		return uploadErr
	})
	j.mustReadOneByOne = r.isOneByOne
	switch {
	case uploadErr != nil:
		return uploadErr
	case err != nil:
		return j.run.wrapOldError(ctx, err)
	}
	j.addProgress(j.old.State.Bytes - j.progress)
	return j.checkOld(ctx, j.sent)
}

func (j *job) addProgress(bytes int64) {
	j.progress += bytes
	j.run.addProgress(bytes)
}

// checkOld returns an error if the old stream has not given all of its messages, or if somebody uses it during the final run.
func (j *job) checkOld(ctx context.Context, messages uint64) error {
	now, err := fetchState(ctx, j.run.Old, j.name(), nil)
	if err != nil {
		return j.run.wrapOldError(ctx, err)
	}
	before := j.old.State
	isSame := now.State.LastSeq == before.LastSeq && now.Created.Equal(j.old.Created)
	if messages > before.Messages || (isSame && messages < now.State.Messages) {
		j.mustReadOneByOne = true
		return fmt.Errorf("the old cluster counts %s, but gives %d; its replica may be damaged", term.Pluralize(before.Messages, "message"), messages)
	}
	j.canBeFinal = j.canBeFinal && (messages == before.Messages || j.run.Final)
	return nil
}

// checkOldUnused returns an InUse verdict if somebody has used the old stream since its messages were read.
func (j *job) checkOldUnused(ctx context.Context) error {
	now, err := fetchStream(ctx, j.run.Old, j.name())
	if err != nil {
		return j.run.wrapOldError(ctx, err)
	}
	before := j.old.fingerprint()
	use := describeUse(before, j.run.withoutServerWrites(ctx, before, now))
	switch {
	case use == "" && now.State.LastSeq > before.LastSeq:
		j.note("the old server goes on storing messages of its own in it, such as advisories: those after %d are not copied", before.LastSeq)
		return nil
	case use == "":
		return nil
	case j.old.Config.AllowSchedules && now.State.LastSeq > j.old.State.LastSeq:
		j.note("its schedules, or programs, go on storing messages in the old cluster")
		return nil
	}
	return &verdict{InUse, "during the copy, " + use + " in the old cluster"}
}

// checkOriginsUnused makes sure that the stream, as it was just fetched, has nothing that the copies of its origins lack.
func (j *job) checkOriginsUnused(ctx context.Context) error {
	for _, name := range slices.Sorted(maps.Keys(j.originEnds)) {
		now, err := fetchState(ctx, j.run.Old, name, nil)
		if err != nil {
			return j.run.wrapOldError(ctx, err)
		}
		if now.State.LastSeq != j.originEnds[name] {
			return &verdict{InUse, fmt.Sprintf("its origin %s has stored messages since it was copied", name)}
		}
	}
	return nil
}

// recordCopy checks the consumers of the copy, and puts it into the ledger.
func (j *job) recordCopy(ctx context.Context) error {
	var here *streamInfo
	err := streamio.Retry(ctx, settleTimeout, func() (err error) {
		if here, err = fetchStream(ctx, j.run.New, j.name()); err != nil {
			return err
		}
		return j.writer.CheckPositions(here.consumers)
	})
	if err != nil {
		return err
	}
	j.unibus = here
	j.isListedWithoutReplica = false
	if j.run.Final {
		if err := j.checkOldUnused(ctx); err != nil {
			return err
		}
	}
	j.record = &record{
		Old: j.old.fingerprint(), Copy: here.fingerprint(), CanBeFinal: j.canBeFinal, Notes: j.result.Notes,
		Changes: maps.Clone(j.writer.Changes), KeepsReplicas: j.keepsReplicas(), Took: j.took, Unplaced: j.unplaced,
	}
	if j.sent > 0 && j.lastSent.Seq == here.State.LastSeq {
		j.record.LastStored = time.Unix(0, j.lastSent.Nanos)
	}
	return j.run.Ledger.put(j.name(), *j.record)
}

// compareRest checks a copy that differs from what was sent. The only difference allowed is that the copy lacks messages
// which its own settings have removed.
func (j *job) compareRest(messages, sent uint64) error {
	s := j.old.Config
	isFilling := s.IsSelfDriven() && s.HasLimits()
	// A live stream, which a rehearsal reads, may exceed its limits over the time of the copy.
	mayRemove := s.Expires() || s.RemovesConsumed() || isFilling || (!j.run.Final && s.RemovesMessages())
	if messages >= sent || !mayRemove {
		return fmt.Errorf("the copy differs from what was sent: it has %d of %s", messages, term.Pluralize(sent, "message"))
	}
	if !s.Expires() {
		j.canBeFinal = j.canBeFinal && j.run.Final
	}
	j.note("its own limits or retention have removed %d of its messages in unibus", sent-messages)
	return nil
}

// removeEarlier deletes what unibus has under the stream's name. It checks the stream once more, because much time may
// have passed since the plan.
func (j *job) removeEarlier(ctx context.Context) error {
	if j.unibus == nil && !j.isListedWithoutReplica {
		return nil
	}
	names, err := j.run.New.StreamNames(ctx)
	if err != nil {
		return err
	}
	if slices.Contains(names, j.name()) {
		here, err := fetchUnibusStream(ctx, j.run.New, j.name())
		if err != nil {
			return err
		}
		j.unibus = here
		j.isListedWithoutReplica = here == nil
		if err := j.closeEarlier(ctx); err != nil {
			return err
		}
		if err := j.run.New.DeleteStream(ctx, j.name()); err != nil {
			return err
		}
	}
	j.streamPair = streamPair{old: j.old}
	j.isListedWithoutReplica = false
	return j.run.Ledger.remove(j.name())
}

// closeEarlier returns nil if the stream in unibus holds nothing of its own, and cannot get a program's message any more.
func (j *job) closeEarlier(ctx context.Context) error {
	if own := j.whyNotReplaceable(); own != "" {
		return &verdict{Refused, "in unibus " + own}
	}
	if err := j.checkNothingTaken(ctx); err != nil {
		return err
	}
	if j.unibus == nil || len(j.unibus.Config.Subjects) == 0 || slices.Equal(j.unibus.Config.Subjects, []string{streamio.UnusedSubject(j.name())}) {
		return nil
	}
	before := j.unibus
	changes := streamio.ClosedSettings(j.name())
	maps.Copy(changes, inactiveCopyMark(before.State.LastSeq).AddTo(before.Config))
	if err := j.run.New.UpdateStream(ctx, before.Config.With(changes)); err != nil {
		return err
	}
	after, err := fetchState(ctx, j.run.New, j.name(), nil)
	if err == nil && after.State.LastSeq == before.State.LastSeq {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), settleTimeout)
	defer cancel()
	return cmp.Or[error](j.run.New.UpdateStream(ctx, before.Config), err, &verdict{Refused, "a program has just written to it in unibus"})
}

// checkNothingTaken returns an error if the stream in unibus may have taken messages from an origin that removes what it has delivered,
// such as a work queue. Replacing the stream would lose these messages.
func (j *job) checkNothingTaken(ctx context.Context) error {
	if j.unibus == nil {
		return nil
	}
	for _, o := range j.unibus.Config.Origins() {
		share, _ := j.shareForOrigin(o)
		account, isShared := j.run.exporters[share.From]
		switch {
		case isShared:
		case o.External != nil, j.run.isAboutToCopy(o.Name):
			continue
		default:
			account = Exporter{j.run.New, j.run.Ledger}
		}
		here, err := fetchState(ctx, account.Client, o.Name, nil)
		if err != nil && !jsapi.HasErrCode(err, jsapi.CodeStreamNotFound) {
			return err
		}
		if record, ok := account.Ledger.find(here); ok && here.Config.RemovesConsumed() && here.State.Messages < record.Copy.Messages {
			return &verdict{Refused, fmt.Sprintf("in unibus it may have taken messages from %s: delete both there, to copy them anew", o.Name)}
		}
	}
	return nil
}

// finish makes the copy active in a final run. The ledger is written first, because otherwise a repeated run would not recognize the
// active stream as a copy.
func (j *job) finish(ctx context.Context, action Action) error {
	if !j.run.Final {
		j.result.Action = action
		return nil
	}
	if j.old.Config.Retention == "interest" && j.targetReplicas() > 1 { // once it is open, each replica decides alone what to keep
		if _, err := j.run.New.WaitForFollowers(ctx, []string{j.name()}); err != nil {
			return err
		}
	}
	j.record.IsActive = true
	if err := j.run.Ledger.put(j.name(), *j.record); err != nil {
		return err
	}
	if err := j.writer.Open(ctx); streamio.IsRefusal(err) {
		return &verdict{Refused, "it has its messages, but unibus refuses its settings: " + err.Error()}
	} else if err != nil {
		return fmt.Errorf("it has its messages, but not yet its settings: %w", err)
	}
	j.takeNotes()
	if err := j.recordSettings(ctx); err != nil {
		return err
	}
	j.result.Action = action
	return nil
}

// recordSettings keeps this run's own changes from passing for those of a program.
func (j *job) recordSettings(ctx context.Context) error {
	here, err := fetchStream(ctx, j.run.New, j.name())
	if err != nil {
		return err
	}
	j.record.Copy.updateSettings(here.fingerprint())
	return j.run.Ledger.put(j.name(), *j.record)
}
