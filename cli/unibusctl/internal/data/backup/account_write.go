package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/data/streamio"
	"unibus.internal/cli/unibusctl/internal/longwork"
	"unibus.internal/internal/account/applimit"
	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/internal/wording"
)

// This file writes the streams of application accounts that the plan selected.

const (
	// unfinishedKey is a metadata key of streams that still have their temporary settings. Its value is the digest of
	// the messages.
	unfinishedKey = "unibus.restoring"
	// maxWriteAttempts allows for a node that dies with the only replica of a stream.
	maxWriteAttempts = 3
	// minUploadBytes is the minimum size that each message counts as when uploads are limited, because a server may
	// sync each one to disk.
	minUploadBytes = 8 << 10
)

// write restores the planned streams, and finishes those that an interrupted restore left. A stream that fails is
// marked in its report, and doesn't stop the others. write only returns an error if ctx is canceled.
func (r *accountRestorer) write(ctx context.Context) error {
	r.uploads, r.downloads = newTransferLimiter(), newTransferLimiter()
	r.deleteEmptyReaders(ctx)

	pending := slices.DeleteFunc(slices.Clone(r.reports),
		func(report *StreamReport) bool { return report.Action != ActionWrite && !report.isUnfinished })
	var started []*StreamReport

	// Restore the streams in groups, so that each exists before the streams that copy from it.
	for _, wave := range streamio.InWaves(pending, r.isRestoredAfter) {
		started = append(started, wave...)
		var jobs []*streamJob
		for _, report := range wave {
			jobs = append(jobs, r.newJob(report, started))
		}

		forEachJob(ctx, jobs, (*streamJob).load) // uploads, verifies and replicates
		r.compareReplicas(ctx, jobs)
		forEachJob(ctx, jobs, (*streamJob).open) // applies the final settings, and resumes the consumers
		for _, j := range jobs {
			j.recordOutcome()
		}
	}
	return ctx.Err()
}

// releaseConsumers is the last step of a restore. The restore has extended the consumers' inactive thresholds, so that
// they couldn't expire in the meantime. This gives them back their original values.
func (r *accountRestorer) releaseConsumers(ctx context.Context) {
	streamio.ForEach(r.reports, streamio.MaxConcurrentStreams, func(_ int, report *StreamReport) {
		// Handle the streams that this restore wrote, and those that already existed, because an interrupted restore
		// may have written them. CanExpire reports whether the stream has any consumer with such a threshold.
		original := report.original()
		exists := report.Action == ActionWrite || (report.alreadyExists && report.Action != ActionFail)
		if !exists || !original.CanExpire() {
			return
		}

		hasChanged, err := r.clients[report.Account].ReleaseConsumers(ctx, report.name())

		switch {
		case err != nil && report.Action != ActionSkip: // for a stream that this restore skipped, the error is ignored
			report.fail(fmt.Errorf("it has its messages, but its consumers lack their inactive_threshold: %w", err))
		case hasChanged, report.Action == ActionWrite: // tell the operator that these consumers can expire again
			report.Notes = append(report.Notes, original.DescribeThresholds()...)
		}
	})
}

// streamJob restores one stream.
type streamJob struct {
	*StreamReport
	restorer       *accountRestorer
	client         *streamio.Client
	hasEarlyReader bool // a mirror or source of the stream exists before it is opened

	writer *streamio.Writer // the latest attempt's writer
	err    error
}

// newJob returns the job that restores report's stream. started has the streams that are written before it, or together
// with it.
func (r *accountRestorer) newJob(report *StreamReport, started []*StreamReport) *streamJob {
	j := &streamJob{StreamReport: report, restorer: r, client: r.clients[report.Account]}

	// Tell the writer if a stream that mirrors or sources this one will exist before the restore of this one is
	// finished.
	j.hasEarlyReader = slices.ContainsFunc(started, func(other *StreamReport) bool { return r.copiesFrom(other, report) }) ||
		slices.ContainsFunc(r.existing[report.Account], func(s jsapi.StreamInfo) bool { return s.Config.Follows(report.name()) })
	if r.isCopiedByOtherAccount(report) {
		j.singleReplicaReason = "a mirror or source of it exists already in another account"
	}
	j.resetWriter()
	return j
}

// resetWriter gives the job a fresh writer, which creates the stream in the cluster and uploads its messages. Each
// attempt needs a new one.
func (j *streamJob) resetWriter() {
	// The mark is an entry in the stream's metadata. It tells a later restore that the stream is unfinished, and which
	// messages it should have. HasEarlyReader means that a mirror or source of the stream already exists.
	j.writer = &streamio.Writer{
		Client: j.client, Stream: j.original(), Mark: streamio.Mark{Key: unfinishedKey, Value: j.saved.SHA256},
		Changes: jsapi.Fields{}, Sources: j.sources, HasEarlyReader: j.hasEarlyReader, SingleReplicaReason: j.singleReplicaReason, Log: j.log,
	}

	// As is set if the stream is restored under a new name, as a read-only copy.
	if j.As != "" {
		j.writer.Changes = readOnlyCopySettings(j.As)
	}

	if maxConsumers := j.saved.settings.MaxConsumers; applimit.FitsNoAccount(maxConsumers) {
		j.writer.Changes["max_consumers"] = -1
		j.writer.Notes = []string{fmt.Sprintf("it has no max_consumers any more, because no account can allow %d consumers", maxConsumers)}
	}

	// Drop the stream's placement if the servers don't have the original names and tags, as in a restore drill.
	if j.restorer.options.anyPlacement {
		j.writer.Changes["placement"] = nil
	}
}

// forEachJob runs step concurrently for the jobs that haven't failed, and stores each result in the job's err.
func forEachJob(ctx context.Context, jobs []*streamJob, step func(*streamJob, context.Context) error) {
	streamio.ForEach(jobs, streamio.MaxConcurrentStreams, func(_ int, j *streamJob) {
		switch {
		case j.err != nil: // an earlier step has failed
		case ctx.Err() != nil:
			j.err = ctx.Err()
		default:
			j.err = step(j, ctx)
			longwork.Advance(ctx)
		}
	})
}

// load uploads the stream, verifies it by reading it back, and adds its replicas. If a node is lost along the way, it
// starts again, up to maxWriteAttempts times.
func (j *streamJob) load(ctx context.Context) error {
	if j.isUnfinished {
		return j.resume(ctx)
	}
	if j.replacesEmpty {
		if err := j.restorer.deleteIfEmpty(ctx, j.StreamReport); err != nil {
			return err
		}
	}

	for attempt := 1; ; attempt++ {
		err := j.loadOnce(ctx)
		if err == nil {
			return nil
		}
		canRetry := j.prepareRetry(ctx, err)
		if !canRetry || attempt == maxWriteAttempts {
			return err
		}

		j.log(fmt.Sprintf("%v; trying again", err))

		// Make the last attempt with the slower upload to a single replica, if the second replica keeps missing
		// messages.
		if errors.Is(err, streamio.ErrIncompleteFollower) && attempt == maxWriteAttempts-1 {
			j.singleReplicaReason = "its second replica has lacked messages"
		}
		j.resetWriter()
	}
}

// loadOnce makes one attempt to upload, verify and replicate the stream.
func (j *streamJob) loadOnce(ctx context.Context) error {
	if err := j.upload(ctx); err != nil {
		return err
	}
	if err := j.readBack(ctx); err != nil {
		return err
	}
	return j.writer.Replicate(ctx)
}

// prepareRetry reports whether the upload should be repeated after err. That requires that err came from a lost node,
// and that nothing is left of the stream. It deletes an unreachable, unfinished stream if that is safe.
func (j *streamJob) prepareRetry(ctx context.Context, err error) bool {
	if !streamio.IsUnreachable(err) {
		return false
	}
	names, listErr := j.client.StreamNames(ctx)
	return listErr == nil && (!slices.Contains(names, j.name()) || j.writer.RemoveStranded(ctx))
}

func (j *streamJob) log(text string) {
	j.restorer.logMu.Lock()
	defer j.restorer.logMu.Unlock()
	j.restorer.logf("account %s: stream %s: %s", j.Account, j.Stream, text)
}

// upload sends the stream's consumers and messages to the cluster, once the limit on concurrent uploads allows it.
func (j *streamJob) upload(ctx context.Context) error {
	// Wait for a share of the upload capacity. A small message counts as minUploadBytes, because a server may sync each
	// message to disk.
	release := j.restorer.uploads.acquire(ctx, max(j.Bytes, int64(j.Messages)*minUploadBytes))
	defer release()
	if ctx.Err() != nil {
		return ctx.Err()
	}

	j.log(wording.Pluralize(j.Messages, "message"))
	read := j.restorer.backupReader(j.StreamReport)

	// Decide where each consumer will resume. That may need a pass over the backup's messages.
	if err := j.writer.PlanConsumerStates(nil /* exactStates */, read); err != nil {
		return err
	}
	return j.writer.Upload(ctx, read)
}

// readBack verifies the uploaded stream against the backup, and sets j.Verified if it has every message. Missing
// messages are an error, unless the stream's limits or consumers can have removed them.
func (j *streamJob) readBack(ctx context.Context) error {
	release := j.restorer.downloads.acquire(ctx, j.Bytes)
	defer release()

	// Try the fast checksum comparison first. If that fails, the full comparison finds out what is wrong.
	_, j.Verified, _ = j.writer.ReadBack(ctx)
	if j.Verified {
		return nil
	}

	missing, err := j.restorer.compareWithBackup(ctx, j.client, j.StreamReport)
	removesMessages := j.As == "" && j.saved.settings.RemovesMessages() // a read-only copy under a new name (As) removes nothing
	switch {
	case err != nil:
		return err
	case missing == 0:
		j.Verified = true
	case removesMessages:
		j.Reason = describeRemoved(missing)
	default:
		return fmt.Errorf("the restored stream is missing %d of the backup's %d messages", missing, j.Messages)
	}
	return nil
}

func describeRemoved(count uint64) string {
	return fmt.Sprintf("its limits or consumers have removed %d of them since", count)
}

// resume continues with a stream that an interrupted restore has uploaded but left with its temporary settings. It
// takes over the existing stream instead of uploading it again, and adds its replicas.
func (j *streamJob) resume(ctx context.Context) error {
	if err := j.writer.PlanConsumerStates(nil /* exactStates */, j.restorer.backupReader(j.StreamReport)); err != nil {
		return err
	}
	if err := j.writer.Adopt(ctx, j.restorer.backupReader(j.StreamReport)); err != nil {
		return err
	}
	return j.writer.Replicate(ctx)
}

// compareReplicas waits until the servers confirm that the replicas of the jobs' streams are complete. It returns
// nothing: a job whose replicas aren't confirmed is left with its err set.
func (r *accountRestorer) compareReplicas(ctx context.Context, jobs []*streamJob) {
	if r.options.Login.Holdings == nil {
		return // a restore drill has no way to ask the servers for their replicas
	}

	// One request covers all streams of an account.
	byAccount := map[bus.AppAccount][]*streamJob{}
	for _, j := range jobs {
		if j.err == nil && j.Replicas > 1 {
			byAccount[j.Account] = append(byAccount[j.Account], j)
		}
	}

	// unconfirmed shrinks as the jobs are confirmed. accountJobs keeps them all, to measure the total progress.
	for account, unconfirmed := range byAccount {
		accountJobs := slices.Clone(unconfirmed)

		// WaitWhileGrowing repeats the callback while it returns an error and the returned byte count keeps growing.
		// Its own result isn't needed, because each poll stores the outcome in the jobs.
		_ = streamio.WaitWhileGrowing(ctx, func() (int64, error) {
			byNode, err := r.options.Login.Holdings(ctx, account) // what each node stores
			for _, j := range unconfirmed {
				j.err = cmp.Or(err, j.writer.CompareReplicas(byNode))
			}
			unconfirmed = slices.DeleteFunc(unconfirmed, func(j *streamJob) bool { return j.err == nil })
			if err != nil || len(unconfirmed) == 0 {
				return 0, nil // nil ends the wait; after a failed request, the jobs have its error
			}
			return sumRestored(accountJobs, byNode), unconfirmed[0].err
		})
	}
}

// sumRestored returns how many bytes of the jobs' streams all servers store together, as a measure of progress. byNode
// has each node's replicas by stream name. A replica counts for at most its size in the backup, because a stream with
// sources may have grown since.
func sumRestored(jobs []*streamJob, byNode map[string]map[string]sys.JszStream) (bytes int64) {
	for _, streams := range byNode {
		for _, j := range jobs {
			bytes += min(int64(streams[j.name()].State.Bytes), j.Bytes)
		}
	}
	return bytes
}

// open gives the stream its final settings and resumes its consumers.
func (j *streamJob) open(ctx context.Context) error {
	if err := j.writer.Open(ctx); err != nil {
		return fmt.Errorf("it has its messages, but not all of its settings yet: %w", err)
	}
	return nil
}

// deleteEmptyReaders deletes the empty mirrors and sourcing streams that are to be replaced. It must run before any
// upload, because they wouldn't stay empty once the stream that they copy from is restored.
func (r *accountRestorer) deleteEmptyReaders(ctx context.Context) {
	streamio.ForEach(r.reports, streamio.MaxConcurrentStreams, func(_ int, report *StreamReport) {
		if report.replacesEmpty && len(report.saved.settings.Origins()) > 0 {
			_ = r.deleteIfEmpty(ctx, report) // its job tries again, and reports a failure
		}
	})
}

// deleteIfEmpty deletes report's stream if it exists and has never had a message. It checks that again, because a lot
// of time may have passed since the plan.
func (r *accountRestorer) deleteIfEmpty(ctx context.Context, report *StreamReport) error {
	c := r.clients[report.Account]
	if names, err := c.StreamNames(ctx); err != nil || !slices.Contains(names, report.name()) {
		return err
	}

	isEmpty, err := c.IsEmpty(ctx, report.name(), streamio.LeaderTimeout/2)
	if err != nil || !isEmpty {
		return err
	}
	return c.DeleteStream(ctx, report.name())
}

// recordOutcome puts the job's outcome into its report.
func (j *streamJob) recordOutcome() {
	switch {
	case j.err == nil:
		j.Notes = append(j.Notes, j.writer.Notes...)
	case jsapi.HasErrCode(j.err, jsapi.CodeStreamExists):
		j.skip("it was made or written meanwhile, and stays as it is")
	case errors.Is(j.err, streamio.ErrIncompleteFollower), errors.Is(j.err, streamio.ErrConsumerDropped):
		j.fail(fmt.Errorf("%w; if a repeated restore says so too, delete the stream first", j.err))
	default:
		j.fail(j.err)
	}
}
