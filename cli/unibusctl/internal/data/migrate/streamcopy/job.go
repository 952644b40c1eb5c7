package streamcopy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"unibus.internal/cli/unibusctl/internal/data/streamio"
	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/natsd/snapshot"
	"unibus.internal/internal/tick"
	"unibus.internal/internal/wording"
)

// This file copies one stream.

const (
	// maxAttempts allows for a node failure on either side.
	maxAttempts = 3
	// retryInterval is longer than the time for which the servers keep counting a deleted stream's space.
	retryInterval = 2 * time.Second
	// settleTimeout limits the wait for restored consumers to show their state.
	settleTimeout = 20 * time.Second
	// progressBytes is how much is copied between two progress reports.
	progressBytes = 256 << 10
)

// permanentError is an error that another attempt would not fix. action becomes the stream's result.
type permanentError struct {
	action Action
	reason string
}

func (e *permanentError) Error() string { return e.reason }

// job is the work of one run on one stream.
type job struct {
	streamPair
	run                    *run
	step                   step
	result                 Result
	isListedWithoutReplica bool              // unibus lists the stream, but no server has it
	hasEarlyReader         bool              // a stream that mirrors or sources it is copied at the same time
	singleReplicaReason    string            // why it can't be uploaded to two replicas at once, or ""
	originLastSeqs         map[string]uint64 // the last sequences of the old streams that it mirrors or sources

	// These fields are reset by each attempt.
	writer               *streamio.Writer
	isReusableByFinalRun bool // becomes record.CanBeFinal
	sentCount            uint64
	lastSent             snapshot.Message
	reportedBytes        int64
	mustReadOneByOne     bool
	took                 copyTime
	pendingPositions     map[string]sharedPosition // becomes record.PendingPositions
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

func (j *job) hasSucceeded() bool {
	return slices.Contains([]Action{Copied, Activated, Unchanged}, j.result.Action)
}

// fail sets the job's result from err. It does nothing if err is nil or the job already has a result.
func (j *job) fail(err error) {
	if err == nil || j.result.Action != "" {
		return
	}

	j.result.Action = Failed
	j.result.Reason = err.Error()
	if permanent, ok := errors.AsType[*permanentError](err); ok {
		j.result.Action = permanent.action
	}
}

// report completes the job's result and passes it to the Done callback. After ctx is canceled, only successes are
// reported.
func (j *job) report(ctx context.Context) {
	if j.old != nil {
		j.result.Messages = j.old.State.Messages
		j.result.Bytes = int64(j.old.State.Bytes)
		j.result.Consumers = len(j.old.consumers)
	}

	if ctx.Err() != nil && !j.hasSucceeded() {
		return
	}

	j.run.mu.Lock()
	defer j.run.mu.Unlock()
	j.run.Done(j.result)
}

// checkOriginsCopied makes sure that a mirror or source is migrated only after the streams that it reads (its origins).
// In a final run, each origin in the same account must have an active, up-to-date copy in unibus.
//
// Suppose that a mirror has read its origin up to sequence 100, but the origin's copy ends at 90. The next ten messages
// in unibus would get the sequences 91 to 100, and the mirror would skip them.
//
// It also saves each origin's last sequence in j.originLastSeqs.
func (j *job) checkOriginsCopied(ctx context.Context, concurrentJobs []*job) error {
	if !j.run.Final {
		return nil
	}

	j.originLastSeqs = map[string]uint64{}
	for _, origin := range j.old.Config.Origins() {
		if origin.External != nil { // in another account or domain
			continue
		}

		oldOrigin, err := fetchState(ctx, j.run.Old, origin.Name, nil)
		if jsapi.HasErrCode(err, jsapi.CodeStreamNotFound) { // the origin no longer exists, so there is nothing to copy
			continue
		}
		if err != nil {
			return j.run.wrapOldError(ctx, err)
		}
		j.originLastSeqs[origin.Name] = oldOrigin.State.LastSeq
		if slices.Contains(concurrentJobs, j.run.job(origin.Name)) { // they source each other, so neither can be copied first
			continue
		}

		originCopy, err := fetchState(ctx, j.run.New, origin.Name, nil)
		if err != nil && !jsapi.HasErrCode(err, jsapi.CodeStreamNotFound) {
			return err
		}

		// The ledger records what has been copied. A copy is active once the ledger says so, and the stream itself is
		// no longer marked as inactive.
		record, _ := j.run.Ledger.find(originCopy)
		hasActiveCopy := record.IsActive && !originCopy.isInactiveCopy()
		switch {
		case !hasActiveCopy && j.run.job(origin.Name) == nil: // the origin isn't part of this run, so a retry can't help
			return &permanentError{Refused, fmt.Sprintf("its origin %s must be copied with it", origin.Name)}
		case !hasActiveCopy: // it is part of this run, but its copy hasn't succeeded
			return fmt.Errorf("its origin %s has not been copied", origin.Name)
		case record.Old.LastSeq != oldOrigin.State.LastSeq: // the copy is out of date
			return &permanentError{InUse, fmt.Sprintf("its origin %s has stored messages since it was copied", origin.Name)}
		}
	}
	return nil
}

// execute carries out the job's planned step. It activates an earlier copy if that is still up to date, and otherwise
// copies the stream, with up to maxAttempts attempts.
func (j *job) execute(ctx context.Context) error {
	if err := j.waitForSourcingConsumers(ctx); err != nil {
		return err
	}

	if j.step == stepActivate {
		// Fetch the stream again, because it may have changed since the plan.
		old, err := fetchStream(ctx, j.run.Old, j.name())
		if err != nil {
			return j.run.wrapOldError(ctx, err)
		}

		// If it still matches the ledger's record, activate the copy with the notes and settings from that record.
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

		if j.writer != nil && streamio.IsUnreachable(err) { // delete the unfinished upload, whose node may be down
			j.writer.RemoveStranded(ctx)
		}

		tooLarge, isTooLarge := errors.AsType[*streamio.TooLargeError](err)
		switch {
		case jsapi.HasErrCode(err, jsapi.CodeStreamExists):
			return &permanentError{Refused, "somebody has made it in unibus meanwhile"}
		case isTooLarge:
			return &permanentError{Refused, tooLarge.Error()}
		case errors.As(err, new(*permanentError)), ctx.Err() != nil:
			return err
		case attempt == maxAttempts && streamio.IsRejection(err):
			return &permanentError{Refused, err.Error()}
		case attempt == maxAttempts:
			return err
		}

		j.log(fmt.Sprintf("%v; trying again", err))
		j.run.addProgress(-j.reportedBytes) // take back the failed attempt's progress
		if err := tick.Pause(ctx, retryInterval); err != nil {
			return err
		}
	}
}

// copyOnce makes one attempt to copy the stream: it uploads and verifies an inactive copy, scales it to its final
// number of replicas, and records it in the ledger.
func (j *job) copyOnce(ctx context.Context) error {
	if err := j.transfer(ctx); err != nil {
		return err
	}

	began := time.Now()
	if err := j.writer.Replicate(ctx); err != nil {
		return err
	}
	j.took.Replication = time.Since(began)

	j.collectWriterNotes()
	return j.recordCopy(ctx)
}

func (j *job) collectWriterNotes() {
	j.result.Notes = append(j.result.Notes, j.writer.Notes...)
	j.writer.Notes = nil
}

func (j *job) isLarge() bool { return j.old.State.Bytes > largeStreamBytes }

// transfer copies one stream from the old cluster to unibus. It replaces any earlier copy, uploads the messages and
// consumers, and reads the result back to verify it. It returns once one replica has all messages.
func (j *job) transfer(ctx context.Context) error {
	// Wait for a free transfer slot. Only one large stream is transferred at a time.
	if j.isLarge() {
		j.run.largeTransfer.Lock()
		defer j.run.largeTransfer.Unlock()
	}
	j.run.transfers <- struct{}{}
	defer func() { <-j.run.transfers }()

	// Start timing, and reset what an earlier attempt left behind.
	began := time.Now()
	defer func() { j.took.Transfer = time.Since(began) }()
	j.reportedBytes = 0
	j.result.Notes = nil

	// In the final run, let a mirror or source catch up with the streams that it reads (its origins). The callback
	// tells which origins exist in the old cluster.
	if j.run.Final && len(j.old.Config.Origins()) > 0 {
		j.waitForOrigins(ctx, j.run.Old, func(name string) bool { _, exists := j.originLastSeqs[name]; return exists })
	}

	oldReader, err := j.prepareWriter(ctx)
	if err != nil {
		return err
	}

	// Check that the origins have stored nothing since they were copied, and then delete any earlier copy of this
	// stream.
	if err := j.checkOriginsUnused(ctx); err != nil {
		return err
	}
	if err := j.removeExisting(ctx); err != nil {
		return err
	}

	// An origin in another account is read through a consumer that this account shares. Move each such consumer to
	// where the old stream stopped reading. If that origin isn't migrated yet, this is retried at the end of the run.
	j.collectCrossAccountPositions()
	if err := j.positionSharedConsumers(ctx); err != nil && !errors.Is(err, errOriginMissing) {
		return err
	}

	// Upload and verify. Even a failed upload can leave the stream listed in unibus without any replica, so note that
	// first.
	j.isListedWithoutReplica = true
	if err := j.writer.Upload(ctx, func(add func(snapshot.Message) error) error { return j.send(ctx, oldReader, add) }); err != nil {
		return err
	}
	storedCount, isSame, err := j.writer.ReadBack(ctx)
	switch {
	case err != nil:
		return fmt.Errorf("the copy cannot be read back: %w", err)
	case !isSame:
		return j.checkMissingMessages(storedCount, j.sentCount)
	}
	return nil
}

// prepareWriter sets up j.writer with the settings, consumer positions and sources of the copy. It changes nothing in
// unibus. It returns a reader for the old stream's messages.
func (j *job) prepareWriter(ctx context.Context) (*reader, error) {
	// Take the old stream's current state as the basis for the copy.
	old, err := fetchStream(ctx, j.run.Old, j.name())
	if err != nil {
		return nil, j.run.wrapOldError(ctx, err)
	}
	j.old = old

	// A final run's copy is final anyway. A rehearsal's copy can be reused later, unless the server itself keeps adding
	// messages to the stream, from a mirror, source or schedule.
	j.isReusableByFinalRun = j.run.Final || !old.Config.IsSelfDriven()
	j.writer = j.newWriter(j.chooseSettingChanges())

	// Work out where the stream's consumers and sources will resume. That may need reading the old stream, which uses a
	// snapshot unless that has been ruled out.
	oldReader, err := newReader(ctx, j.run.Old, old)
	if err != nil {
		return nil, j.run.wrapOldError(ctx, err)
	}
	oldReader.avoidsSnapshot = oldReader.avoidsSnapshot || j.mustReadOneByOne
	if err := j.planConsumerPositions(ctx, oldReader); err != nil {
		return nil, j.run.wrapOldError(ctx, err)
	}
	nc, err := j.run.New.Conn(ctx)
	if err != nil {
		return nil, err
	}
	j.writer.MaxPayload = int(nc.MaxPayload())
	if j.writer.Sources, err = j.findSources(ctx, oldReader); err != nil {
		return nil, j.run.wrapOldError(ctx, err)
	}
	return oldReader, nil
}

// send passes each message of the old stream to add, and reports the progress. It returns nil only if all messages were
// sent.
func (j *job) send(ctx context.Context, r *reader, add func(snapshot.Message) error) error {
	j.sentCount = 0
	var unreportedBytes int64
	var uploadErr error
	err := r.read(ctx, func(m snapshot.Message) error {
		j.sentCount++
		j.lastSent = m
		unreportedBytes += m.StoredBytes()
		if unreportedBytes >= progressBytes {
			j.addProgress(unreportedBytes)
			unreportedBytes = 0
		}
		uploadErr = add(m)
		return uploadErr
	})
	j.mustReadOneByOne = r.avoidsSnapshot // a retry shouldn't try a failed snapshot again

	switch {
	case uploadErr != nil:
		return uploadErr
	case err != nil:
		return j.run.wrapOldError(ctx, err)
	}

	j.addProgress(int64(j.old.State.Bytes) - j.reportedBytes) // complete the stream's share of the progress bar
	return j.checkAllRead(ctx, j.sentCount)
}

func (j *job) addProgress(bytes int64) {
	j.reportedBytes += bytes
	j.run.addProgress(bytes)
}

// checkAllRead returns an error if readCount, the number of messages read from the old stream, contradicts the stream's
// own count. The next attempt then reads the messages one by one.
func (j *job) checkAllRead(ctx context.Context, readCount uint64) error {
	current, err := fetchState(ctx, j.run.Old, j.name(), nil)
	if err != nil {
		return j.run.wrapOldError(ctx, err)
	}

	// Reading more messages than the stream had is always wrong. Reading fewer than it has now is wrong only if it has
	// stored nothing since, because otherwise new messages may have displaced old ones.
	before := j.old.State
	isUnchanged := current.State.LastSeq == before.LastSeq && current.Created.Equal(j.old.Created)
	if readCount > before.Messages || (isUnchanged && readCount < current.State.Messages) {
		j.mustReadOneByOne = true
		return fmt.Errorf("the old cluster counts %s, but gives %d; its replica may be damaged", wording.Pluralize(before.Messages, "message"), readCount)
	}

	// If messages were removed during a rehearsal, the final run must copy the stream again.
	j.isReusableByFinalRun = j.isReusableByFinalRun && (readCount == before.Messages || j.run.Final)
	return nil
}

// checkOldUnused returns a permanentError with the action InUse if an application has used the old stream since it was
// fetched for the copy. Messages that the server stores by itself, including scheduled ones, only cause a note.
func (j *job) checkOldUnused(ctx context.Context) error {
	current, err := fetchStream(ctx, j.run.Old, j.name())
	if err != nil {
		return j.run.wrapOldError(ctx, err)
	}

	before := j.old.fingerprint()
	activity := describeActivity(before, j.run.withoutServerWrites(ctx, before, current))
	switch {
	case activity == "" && current.State.LastSeq > before.LastSeq:
		j.note("the old server goes on storing messages of its own in it, such as advisories: those after %d are not copied", before.LastSeq)
		return nil
	case activity == "":
		return nil
	case j.old.Config.AllowSchedules && current.State.LastSeq > j.old.State.LastSeq:
		j.note("its schedules, or programs, go on storing messages in the old cluster")
		return nil
	}
	return &permanentError{InUse, "during the copy, " + activity + " in the old cluster"}
}

// checkOriginsUnused checks that the old streams that this stream mirrors or sources have stored nothing since they
// were copied. Otherwise, this stream might have messages that their copies lack.
func (j *job) checkOriginsUnused(ctx context.Context) error {
	for _, name := range slices.Sorted(maps.Keys(j.originLastSeqs)) {
		current, err := fetchState(ctx, j.run.Old, name, nil)
		if err != nil {
			return j.run.wrapOldError(ctx, err)
		}
		if current.State.LastSeq != j.originLastSeqs[name] {
			return &permanentError{InUse, fmt.Sprintf("its origin %s has stored messages since it was copied", name)}
		}
	}
	return nil
}

// recordCopy waits until the copied consumers show the right positions, and then records the copy in the ledger. In a
// final run, it first checks that the old stream is still unused.
func (j *job) recordCopy(ctx context.Context) error {
	var copied *streamInfo
	err := streamio.Retry(ctx, settleTimeout, func() (err error) {
		if copied, err = fetchStream(ctx, j.run.New, j.name()); err != nil {
			return err
		}
		return j.writer.CheckPositions(copied.consumers)
	})
	if err != nil {
		return err
	}
	j.unibus = copied
	j.isListedWithoutReplica = false

	if j.run.Final {
		if err := j.checkOldUnused(ctx); err != nil {
			return err
		}
	}

	j.record = &record{
		Old: j.old.fingerprint(), Copy: copied.fingerprint(), CanBeFinal: j.isReusableByFinalRun, Notes: j.result.Notes,
		Changes: maps.Clone(j.writer.Changes), KeepsReplicas: j.wantsOldReplicaCount(), Took: j.took, PendingPositions: j.pendingPositions,
	}

	// If the last message sent is also the copy's last, record its time.
	if j.sentCount > 0 && j.lastSent.Seq == copied.State.LastSeq {
		j.record.LastStored = time.Unix(0, j.lastSent.Nanos)
	}
	return j.run.Ledger.put(j.name(), *j.record)
}

// checkMissingMessages decides whether a copy is acceptable although reading it back gave something other than what was
// sent. It is acceptable, with a note, if it has fewer messages and the stream's own settings can have removed them.
func (j *job) checkMissingMessages(storedCount, sentCount uint64) error {
	config := j.old.Config

	// A copy can lose messages legitimately in these ways:
	//   - They expire, through max_age, a TTL or a schedule.
	//   - They are removed when consumed, with work-queue or interest retention.
	//   - A mirror, source or schedule adds new messages, which push old ones out at a size limit.
	//   - In a rehearsal, the old stream is still in use, so more may be read from it than fits at one time. Then any
	//     setting that removes messages can explain the loss.
	mayOverflow := config.IsSelfDriven() && config.HasLimits()
	canExplainLoss := config.Expires() || config.RemovesConsumed() || mayOverflow || (!j.run.Final && config.RemovesMessages())
	if storedCount >= sentCount || !canExplainLoss {
		return fmt.Errorf("the copy differs from what was sent: it has %d of %s", storedCount, wording.Pluralize(sentCount, "message"))
	}

	// In a rehearsal (Final is false), mark this copy as not reusable, so that the final run makes a new one. That
	// isn't needed if the messages may simply have expired.
	if !config.Expires() {
		j.isReusableByFinalRun = j.isReusableByFinalRun && j.run.Final
	}
	j.note("its own limits or retention have removed %d of its messages in unibus", sentCount-storedCount)
	return nil
}

// removeExisting deletes the stream of the same name in unibus, if there is one, and its ledger record. It first checks
// again that no data would be lost, because much time may have passed since the run was planned.
func (j *job) removeExisting(ctx context.Context) error {
	// isListedWithoutReplica means that unibus lists the stream although no server has it, as after a failed upload.
	if j.unibus == nil && !j.isListedWithoutReplica {
		return nil
	}

	names, err := j.run.New.StreamNames(ctx)
	if err != nil {
		return err
	}
	if slices.Contains(names, j.name()) {
		existing, err := fetchUnibusStream(ctx, j.run.New, j.name())
		if err != nil {
			return err
		}
		j.unibus = existing
		j.isListedWithoutReplica = existing == nil
		if err := j.closeExisting(ctx); err != nil {
			return err
		}
		if err := j.run.New.DeleteStream(ctx, j.name()); err != nil {
			return err
		}
	}

	j.streamPair = streamPair{old: j.old} // forget the stream in unibus, and its record
	j.isListedWithoutReplica = false
	return j.run.Ledger.remove(j.name())
}

// closeExisting prepares for replacing a stream that already exists in unibus. It checks that deleting the stream would
// lose no data, and then closes it, so that applications can't add any. If a message slips in meanwhile, it reopens the
// stream and returns an error.
func (j *job) closeExisting(ctx context.Context) error {
	if obstacle := j.whyNotReplaceable(); obstacle != "" {
		return &permanentError{Refused, "in unibus " + obstacle}
	}
	if err := j.checkNoMessagesConsumed(ctx); err != nil {
		return err
	}

	// There is nothing to close if the stream doesn't exist, has no subjects, or has only the placeholder subject of a
	// closed stream.
	if j.unibus == nil || len(j.unibus.Config.Subjects) == 0 ||
		slices.Equal(j.unibus.Config.Subjects, []string{streamio.UnusedSubject(j.name())}) {
		return nil
	}

	// Close the stream by replacing its subjects with the placeholder. In the same update, add a metadata entry that
	// marks it as an inactive copy, which ends at its present last sequence.
	before := j.unibus
	closedConfig := streamio.ClosedSettings(j.name())
	maps.Copy(closedConfig, inactiveCopyMark(before.State.LastSeq).AddTo(before.Config))
	if err := j.run.New.UpdateStream(ctx, before.Config.With(closedConfig)); err != nil {
		return err
	}

	// If the last sequence is still the same, no message has slipped in.
	after, err := fetchState(ctx, j.run.New, j.name(), nil)
	if err == nil && after.State.LastSeq == before.State.LastSeq {
		return nil
	}

	// A message has arrived, or we couldn't check. Undo the update, even if ctx is canceled.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), settleTimeout)
	defer cancel()

	// UpdateStream reopens the stream. Return the first of these: its error, the error from the check, or the
	// rejection.
	return cmp.Or[error](j.run.New.UpdateStream(ctx, before.Config),
		err, &permanentError{Refused, "a program has just written to it in unibus"})
}

// checkNoMessagesConsumed returns an error if replacing the stream's existing copy in unibus could lose messages.
//
// That can happen if the copy mirrors or sources a stream (its origin) that deletes delivered messages, such as a work
// queue. Whatever the copy has taken from that origin now exists only in the copy.
func (j *job) checkNoMessagesConsumed(ctx context.Context) error {
	if j.unibus == nil {
		return nil
	}

	for _, origin := range j.unibus.Config.Origins() {
		// Find the client and ledger for the account that has the origin. If no share leads to the origin, share is
		// zero and the lookup finds nothing.
		share, _ := j.shareForOrigin(origin)
		originAccount, isInOtherAccount := j.run.exporters[share.From]
		switch {
		case isInOtherAccount: // originAccount is set already
		case origin.External != nil, j.run.isAboutToCopy(origin.Name): // we can't reach the origin, or it is about to be copied again with all of its messages
			continue
		default: // the origin is in the stream's own account
			originAccount = Exporter{j.run.New, j.run.Ledger} // an Exporter is just a client and a ledger
		}

		originCopy, err := fetchState(ctx, originAccount.Client, origin.Name, nil)
		if err != nil && !jsapi.HasErrCode(err, jsapi.CodeStreamNotFound) {
			return err
		}

		// The ledger says how many messages the origin had when it was copied. If it deletes consumed messages and has
		// fewer now, this stream may have taken them.
		record, ok := originAccount.Ledger.find(originCopy)
		if ok && originCopy.Config.RemovesConsumed() && originCopy.State.Messages < record.Copy.Messages {
			return &permanentError{Refused, fmt.Sprintf("in unibus it may have taken messages from %s: delete both there, to copy them anew", origin.Name)}
		}
	}
	return nil
}

// finish sets the job's result to action. In a final run, it first activates the copy by giving it its real settings.
func (j *job) finish(ctx context.Context, action Action) error {
	if !j.run.Final {
		j.result.Action = action
		return nil
	}

	// With interest retention, each replica of an active stream decides by itself what to keep, so all must catch up
	// first.
	if j.old.Config.Retention == "interest" && j.targetReplicas() > 1 {
		if _, err := j.run.New.WaitForFollowers(ctx, []string{j.name()}); err != nil {
			return err
		}
	}

	// Write the ledger first. Otherwise, a run after an interruption wouldn't recognize the active stream as a copy.
	j.record.IsActive = true
	if err := j.run.Ledger.put(j.name(), *j.record); err != nil {
		return err
	}

	if err := j.writer.Open(ctx); streamio.IsRejection(err) {
		return &permanentError{Refused, "it has its messages, but unibus refuses its settings: " + err.Error()}
	} else if err != nil {
		return fmt.Errorf("it has its messages, but not yet its settings: %w", err)
	}
	j.collectWriterNotes()

	if err := j.recordSettings(ctx); err != nil {
		return err
	}
	j.result.Action = action
	return nil
}

// recordSettings saves the copy's current settings in the ledger, so that this run's own changes to them aren't later
// mistaken for an application's.
func (j *job) recordSettings(ctx context.Context) error {
	copied, err := fetchStream(ctx, j.run.New, j.name())
	if err != nil {
		return err
	}
	j.record.Copy.updateSettings(copied.fingerprint())
	return j.run.Ledger.put(j.name(), *j.record)
}
