package streamcopy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"time"

	"unibus.internal/bus/stream"
	"unibus.internal/cli/unibusctl/backup"
	"unibus.internal/cli/unibusctl/term"
	"unibus.internal/internal/jsapi"
)

// This file copies one stream.

const (
	// maxAttempts allows for a node that dies on either side.
	maxAttempts = 3
	// retryInterval is longer than the servers go on counting the space of a deleted stream.
	retryInterval = 2 * time.Second
	// cleanupTimeout limits the removal of a half copy after an interrupt. The next run removes what is left.
	cleanupTimeout = 5 * time.Second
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
	pair
	run        *run
	step       step
	result     Result
	isOnlyName bool              // unibus lists the stream, but no server has it
	originEnds map[string]uint64 // the last sequences of its origins in the old account

	// These fields are set anew by each attempt.
	changes            fields
	canBeFinal         bool
	hasOverdueMessages bool
	progress           int64
	mustReadOneByOne   bool
}

func (j *job) name() string { return j.result.Stream }

func (j *job) note(format string, args ...any) {
	j.result.Notes = append(j.result.Notes, fmt.Sprintf(format, args...))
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
	for _, o := range j.old.settings.origins() {
		if o.External != nil {
			continue
		}
		old, err := fetchState(ctx, j.run.Old, o.Name, nil)
		if jsapi.HasErrCode(err, jsapi.CodeStreamNotFound) {
			continue
		}
		if err != nil {
			return j.run.explainOld(ctx, err)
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
		isActive := record.IsActive && !here.isInert()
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
	if j.step == stepActivate {
		// Fetch the stream again, because it may have changed since the plan.
		old, err := fetchStream(ctx, j.run.Old, j.name())
		if err != nil {
			return j.run.explainOld(ctx, err)
		}
		if j.record.Old.equal(old.fingerprint()) {
			j.result.Notes = j.record.Notes
			return j.finish(ctx, Activated)
		}
	}
	stranded := 0
	for attempt := 1; ; attempt++ {
		began := time.Now()
		err := j.copyOnce(ctx)
		if err == nil {
			return j.finish(ctx, Copied)
		}
		tooLarge, isTooLarge := errors.AsType[*backup.TooLargeError](err)
		switch {
		case isTooLarge:
			return &verdict{Refused, tooLarge.Error()}
		case errors.As(err, new(*verdict)), ctx.Err() != nil:
			return err
		case j.removeStrandedUpload(ctx, began) && stranded < backup.MaxStrandedUploads:
			stranded++
		case attempt-stranded == maxAttempts && isRefusal(err):
			return &verdict{Refused, err.Error()}
		case attempt-stranded == maxAttempts:
			return err
		}
		j.run.addProgress(-j.progress)
		if err := stream.Pause(ctx, retryInterval); err != nil {
			return err
		}
	}
}

// copyOnce makes an inert copy, reads it back, and puts it into the ledger.
func (j *job) copyOnce(ctx context.Context) (err error) {
	j.progress = 0
	j.result.Notes = nil
	if len(j.originEnds) > 0 {
		waitForOrigins(ctx, j.run.Old, j.old, func(name string) bool { _, exists := j.originEnds[name]; return exists })
	}
	old, err := fetchStream(ctx, j.run.Old, j.name())
	if err != nil {
		return j.run.explainOld(ctx, err)
	}
	j.old = old
	j.canBeFinal = j.run.Final || !old.settings.isSelfDriven()
	j.chooseChanges()
	r, err := newReader(ctx, j.run.Old, old)
	if err != nil {
		return j.run.explainOld(ctx, err)
	}
	r.isOneByOne = r.isOneByOne || j.mustReadOneByOne
	consumers, err := j.placeConsumers(ctx, r)
	if err != nil {
		return j.run.explainOld(ctx, err)
	}
	positions, err := j.findSourcePositions(ctx, r)
	if err != nil {
		return j.run.explainOld(ctx, err)
	}
	if err := j.checkOriginsUnused(ctx); err != nil {
		return err
	}
	if err := j.removeEarlier(ctx); err != nil {
		return err
	}
	sent, err := j.send(ctx, r, consumers, positions)
	if err != nil {
		return err
	}
	return j.verify(ctx, sent, consumers)
}

// sentMessages describes what has gone to unibus.
type sentMessages struct {
	empty, checksum backup.Checksum
	count           uint64
	last            backup.Message
}

// send returns when the copy's leader has all messages.
func (j *job) send(ctx context.Context, r *reader, consumers []backup.PlacedConsumer, positions []sourcePosition) (sent sentMessages, err error) {
	upload, err := j.beginUpload(ctx, consumers)
	if upload == nil {
		return sent, err
	}
	defer upload.Close()
	j.isOnlyName = true // from now on unibus lists the stream, even if the upload fails
	sent.empty = backup.NewChecksum()
	sent.checksum = sent.empty
	var unreported int64
	var uploadErr error
	if err == nil {
		err = r.read(ctx, func(m backup.Message) error {
			if m, uploadErr = upload.Add(ctx, withPositions(m, positions)); uploadErr != nil {
				return uploadErr
			}
			sent.checksum.Add(m)
			sent.count++
			sent.last = m
			if unreported += m.StoredBytes(); unreported >= progressBytes {
				j.addProgress(unreported)
				unreported = 0
			}
			return nil
		})
		j.mustReadOneByOne = r.isOneByOne
		if err != nil && uploadErr == nil {
			err = j.run.explainOld(ctx, err)
		}
	}
	if err == nil {
		err = j.checkOld(ctx, sent.count)
	}
	if err != nil {
		j.abort(ctx, upload)
		return sent, err
	}
	j.addProgress(j.old.State.Bytes - j.progress)
	j.result.Notes = append(j.result.Notes, upload.Notes()...)
	return sent, upload.Finish(ctx)
}

func (j *job) addProgress(bytes int64) {
	j.progress += bytes
	j.run.addProgress(bytes)
}

func (j *job) beginUpload(ctx context.Context, consumers []backup.PlacedConsumer) (*backup.Upload, error) {
	config, err := j.inertConfig()
	if err != nil {
		return nil, err
	}
	// An interrupt must not cancel this request at once: without its response, the stream that it creates could not be removed.
	beginning, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	defer context.AfterFunc(ctx, func() { time.AfterFunc(cleanupTimeout, cancel) })()
	upload, err := j.run.New.BeginUpload(beginning, j.transfer(), config, consumers)
	if upload == nil && !isRefusal(err) { // the servers may have begun, although the response is lost
		j.isOnlyName = true
	}
	if jsapi.HasErrCode(err, jsapi.CodeStreamExists) {
		return upload, &verdict{Refused, "somebody has made it in unibus meanwhile"}
	}
	return upload, err
}

// abort removes what the servers have of an unfinished upload, also after an interrupt. That is safe, because the upload has created the
// stream, and the stream takes no messages until the upload is finished.
func (j *job) abort(ctx context.Context, upload *backup.Upload) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
	defer cancel()
	// The next two requests may get no response if the stream is listed but no server has it, so they get only part of the time.
	asking, cancelAsking := context.WithTimeout(ctx, cleanupTimeout/3)
	defer cancelAsking()
	upload.Abort(asking)
	if s, err := fetchState(asking, j.run.New, j.name(), nil); err == nil && (pair{here: s}).describeOwnData() != "" {
		return
	}
	if j.run.New.DeleteStream(ctx, j.name()) == nil {
		j.isOnlyName = false
	}
}

// removeStrandedUpload deletes the stream of an attempt that began at that time, if the servers have given its upload to a dead node.
// It reports whether it has.
func (j *job) removeStrandedUpload(ctx context.Context, began time.Time) bool {
	if !j.isOnlyName || !j.run.New.RemoveStrandedUpload(ctx, j.name(), began) {
		return false
	}
	j.isOnlyName = false
	return true
}

// checkOld returns an error if the old stream has not given all of its messages, or if somebody uses it during the final run.
func (j *job) checkOld(ctx context.Context, messages uint64) error {
	now, err := fetchState(ctx, j.run.Old, j.name(), nil)
	if err != nil {
		return j.run.explainOld(ctx, err)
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
		return j.run.explainOld(ctx, err)
	}
	use := describeUse(j.old.fingerprint(), now)
	switch {
	case use == "":
		return nil
	case j.old.settings.AllowSchedules && now.State.LastSeq > j.old.State.LastSeq:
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
			return j.run.explainOld(ctx, err)
		}
		if now.State.LastSeq != j.originEnds[name] {
			return &verdict{InUse, fmt.Sprintf("its origin %s has stored messages since it was copied", name)}
		}
	}
	return nil
}

// verify reads the copy back, and puts it into the ledger.
func (j *job) verify(ctx context.Context, sent sentMessages, consumers []backup.PlacedConsumer) error {
	lastSeq := j.old.State.LastSeq
	checksum := sent.empty
	var messages uint64
	err := j.run.New.Snapshot(ctx, j.name(), backup.SnapshotReader{
		Tar: func(io.Reader) error { return errors.New("the snapshot has an unknown format") },
		Entry: func(m backup.Message) error {
			if m.Seq > 0 && m.Seq <= lastSeq {
				checksum.Add(m)
				messages++
			}
			return nil
		},
	})
	if err != nil {
		return fmt.Errorf("the copy cannot be read back: %w", err)
	}
	if checksum != sent.checksum {
		if err := j.compareRest(ctx, messages, sent.count); err != nil {
			return err
		}
	}
	var here *streamInfo
	err = backup.Retry(ctx, settleTimeout, func() (err error) {
		if here, err = fetchStream(ctx, j.run.New, j.name()); err != nil {
			return err
		}
		return checkPositions(consumers, here)
	})
	if err != nil {
		return err
	}
	j.here = here
	j.isOnlyName = false
	if j.run.Final {
		if err := j.checkOldUnused(ctx); err != nil {
			return err
		}
	}
	j.record = &record{Old: j.old.fingerprint(), Copy: here.fingerprint(), CanBeFinal: j.canBeFinal, Notes: j.result.Notes, Changes: j.changes}
	if sent.count > 0 && sent.last.Seq == here.State.LastSeq {
		j.record.LastStored = time.Unix(0, sent.last.Nanos)
	}
	return j.run.Ledger.put(j.name(), *j.record)
}

// compareRest checks a copy that differs from what was sent. The only difference allowed is that the copy lacks messages
// which its own settings have removed.
func (j *job) compareRest(ctx context.Context, messages, sent uint64) error {
	s := j.old.settings
	isFilling := s.isSelfDriven() && s.hasLimits()
	// A live stream, which a rehearsal reads, may exceed its limits over the time of the copy.
	mayRemove := s.expires() || s.removesConsumed() || isFilling || (!j.run.Final && s.removesMessages())
	if messages >= sent || !mayRemove {
		return fmt.Errorf("the copy differs from what was sent: it has %d of %s", messages, term.Pluralize(sent, "message"))
	}
	if !s.expires() {
		j.canBeFinal = j.canBeFinal && j.run.Final
	}
	j.note("its own limits or retention have removed %d of its messages in unibus", sent-messages)
	return nil
}

// removeEarlier deletes what unibus has under the stream's name. It checks the stream once more, because much time may
// have passed since the plan.
func (j *job) removeEarlier(ctx context.Context) error {
	if j.here == nil && !j.isOnlyName {
		return nil
	}
	names, err := j.run.New.StreamNames(ctx)
	if err != nil {
		return err
	}
	if slices.Contains(names, j.name()) {
		if j.here, err = fetchCopy(ctx, j.run.New, j.name()); err != nil {
			return err
		}
		if err := j.closeEarlier(ctx); err != nil {
			return err
		}
		if err := j.run.New.DeleteStream(ctx, j.name()); err != nil {
			return err
		}
	}
	j.pair = pair{old: j.old}
	j.isOnlyName = false
	return j.run.Ledger.remove(j.name())
}

// closeEarlier returns nil if the stream in unibus holds nothing of its own, and cannot get a program's message any more.
func (j *job) closeEarlier(ctx context.Context) error {
	if own := j.describeOwnData(); own != "" {
		return &verdict{Refused, "in unibus " + own}
	}
	if err := j.checkNothingTaken(ctx); err != nil {
		return err
	}
	if j.here == nil || len(j.here.settings.Subjects) == 0 || slices.Equal(j.here.settings.Subjects, []string{backup.UnusedSubject(j.name())}) {
		return nil
	}
	before := j.here
	changes := closedSettings(before.settings)
	maps.Copy(changes, inertMark(before.settings, before.State.LastSeq))
	if err := j.update(ctx, before, changes); err != nil {
		return err
	}
	after, err := fetchState(ctx, j.run.New, j.name(), nil)
	if err == nil && after.State.LastSeq == before.State.LastSeq {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), settleTimeout)
	defer cancel()
	return cmp.Or[error](j.update(ctx, before, nil), err, &verdict{Refused, "a program has just written to it in unibus"})
}

// checkNothingTaken returns an error if the stream in unibus may have taken messages from an origin that removes what it has delivered,
// such as a work queue. Replacing the stream would lose these messages.
func (j *job) checkNothingTaken(ctx context.Context) error {
	if j.here == nil {
		return nil
	}
	for _, o := range j.here.settings.origins() {
		if o.External != nil || j.run.isAboutToCopy(o.Name) {
			continue
		}
		here, err := fetchState(ctx, j.run.New, o.Name, nil)
		if err != nil && !jsapi.HasErrCode(err, jsapi.CodeStreamNotFound) {
			return err
		}
		if record, ok := j.run.Ledger.find(here); ok && here.settings.removesConsumed() && here.State.Messages < record.Copy.Messages {
			return &verdict{Refused, fmt.Sprintf("in unibus it may have taken messages from %s: delete both there, to copy them anew", o.Name)}
		}
	}
	return nil
}

// update gives the stream in unibus the configuration of s, with these changes.
func (j *job) update(ctx context.Context, s *streamInfo, changes fields) error {
	config, err := backup.WithFields(s.Config, changes)
	if err != nil {
		return err
	}
	return j.run.New.Query(ctx, "STREAM.UPDATE."+j.name(), config, nil)
}

// finish makes the copy active in a final run. The settings come last, because they remove the mark inertKey, by which a
// repeated run knows that the copy is not active yet. The ledger is written first, because otherwise a repeated run would
// not recognize the active stream as a copy.
func (j *job) finish(ctx context.Context, action Action) error {
	if !j.run.Final {
		j.result.Action = action
		return nil
	}
	active := *j.record
	active.IsActive = true
	if err := j.run.Ledger.put(j.name(), active); err != nil {
		return err
	}
	if j.hasOverdueMessages { // newer values would overtake the overdue messages
		if err := stream.Pause(ctx, redeliveryDelay); err != nil {
			return err
		}
	}
	if err := j.resumeConsumers(ctx); err != nil {
		return err
	}
	if err := j.update(ctx, j.old, active.Changes); isRefusal(err) {
		return &verdict{Refused, "it has its messages, but unibus refuses its settings: " + err.Error()}
	} else if err != nil {
		return fmt.Errorf("it has its messages, but not yet its settings: %w", err)
	}
	here, err := fetchStream(ctx, j.run.New, j.name())
	if err != nil {
		return err
	}
	active.Copy.takeSettings(here.fingerprint())
	if err := j.run.Ledger.put(j.name(), active); err != nil {
		return err
	}
	j.result.Action = action
	return nil
}
