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
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/appstream"
	"unibus.internal/internal/jsapi"
)

// This file writes the streams of application accounts that the plan has chosen.

const (
	// unfinishedKey is in the metadata of a stream while it has interim settings. Its value is the digest of the messages.
	unfinishedKey = "unibus.restoring"
	// maxWriteAttempts allows for a node that dies with the only replica of a stream.
	maxWriteAttempts = 3
	// minUploadBytes is what a message counts on the way to a server, which may sync each one to its disk.
	minUploadBytes = 8 << 10
)

// write restores the streams. One that fails is marked in its report, and keeps no other from being restored.
func (r *accountRestorer) write(ctx context.Context) error {
	r.uploads, r.downloads = newTransferLimiter(), newTransferLimiter()
	r.deleteEmptyReaders(ctx)
	left := slices.DeleteFunc(slices.Clone(r.reports), func(report *StreamReport) bool { return report.Action != ActionWrite && !report.isUnfinished })
	var begun []*StreamReport
	for _, wave := range streamio.InWaves(left, r.isRestoredAfter) {
		begun = append(begun, wave...)
		var jobs []*streamJob
		for _, report := range wave {
			jobs = append(jobs, r.newJob(report, begun))
		}
		forEachJob(ctx, jobs, (*streamJob).load)
		r.compareReplicas(ctx, jobs)
		forEachJob(ctx, jobs, (*streamJob).open)
		for _, j := range jobs {
			j.record()
		}
	}
	return ctx.Err()
}

// releaseConsumers is the last step of a restore. It includes the streams that an interrupted restore has written.
func (r *accountRestorer) releaseConsumers(ctx context.Context) {
	streamio.ForEach(r.reports, streamio.MaxConcurrentStreams, func(_ int, report *StreamReport) {
		original := report.original()
		isThere := report.Action == ActionWrite || (report.alreadyExists && report.Action != ActionFail)
		if !isThere || !original.CanExpire() {
			return
		}
		hasChanged, err := r.clients[report.Account].ReleaseConsumers(ctx, report.name())
		switch {
		case err != nil && report.Action != ActionSkip:
			report.fail(fmt.Errorf("it has its messages, but its consumers lack their inactive_threshold: %w", err))
		case hasChanged, report.Action == ActionWrite:
			report.Notes = append(report.Notes, original.DescribeThresholds()...)
		}
	})
}

// streamJob restores one stream.
type streamJob struct {
	*StreamReport
	restorer       *accountRestorer
	client         *streamio.Client
	hasEarlyReader bool

	writer *streamio.Writer // of the latest attempt
	err    error
}

// newJob takes the streams that are written before this one, or together with it.
func (r *accountRestorer) newJob(report *StreamReport, begun []*StreamReport) *streamJob {
	j := &streamJob{StreamReport: report, restorer: r, client: r.clients[report.Account]}
	j.hasEarlyReader = slices.ContainsFunc(begun, func(other *StreamReport) bool { return r.copiesFrom(other, report) }) ||
		slices.ContainsFunc(r.existing[report.Account], func(s jsapi.StreamInfo) bool { return s.Config.Follows(report.name()) })
	if r.isCopiedByOtherAccount(report) {
		j.singleReplicaReason = "a mirror or source of it exists already in another account"
	}
	j.resetWriter()
	return j
}

func (j *streamJob) resetWriter() {
	j.writer = &streamio.Writer{
		Client: j.client, Stream: j.original(), Mark: streamio.Mark{Key: unfinishedKey, Value: j.saved.SHA256},
		Changes: jsapi.Fields{}, Sources: j.sources, HasEarlyReader: j.hasEarlyReader, WhyAlone: j.singleReplicaReason, Log: j.log,
	}
	if j.As != "" {
		j.writer.Changes = readOnlyCopySettings(j.As)
	}
	if j.restorer.options.anyPlacement {
		j.writer.Changes["placement"] = nil
	}
}

// forEachJob takes one step with the jobs that have not failed.
func forEachJob(ctx context.Context, jobs []*streamJob, step func(*streamJob, context.Context) error) {
	streamio.ForEach(jobs, streamio.MaxConcurrentStreams, func(_ int, j *streamJob) {
		if j.err = cmp.Or(j.err, ctx.Err()); j.err == nil {
			j.err = step(j, ctx)
			longwork.Advance(ctx)
		}
	})
}

// load returns when the stream has been read back, and has its replicas.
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
		err := j.upload(ctx)
		if err == nil {
			err = j.readBack(ctx)
		}
		if err == nil {
			err = j.writer.Replicate(ctx)
		}
		if err == nil || !j.isWorthRepeating(ctx, err) || attempt == maxWriteAttempts {
			return err
		}
		j.log(fmt.Sprintf("%v; trying again", err))
		if errors.Is(err, streamio.ErrIncompleteFollower) && attempt == maxWriteAttempts-1 {
			j.singleReplicaReason = "its second replica has lacked messages"
		}
		j.resetWriter()
	}
}

// isWorthRepeating reports whether an attempt has failed because of a lost node, and nothing of it is left.
func (j *streamJob) isWorthRepeating(ctx context.Context, err error) bool {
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

func (j *streamJob) upload(ctx context.Context) error {
	defer j.restorer.uploads.acquire(ctx, max(j.Bytes, int64(j.Messages)*minUploadBytes))()
	if ctx.Err() != nil {
		return ctx.Err()
	}
	j.log(term.Pluralize(j.Messages, "message"))
	read := j.restorer.backupReader(j.StreamReport)
	if err := j.writer.PlaceConsumers(nil, read); err != nil {
		return err
	}
	return j.writer.Upload(ctx, read)
}

func (j *streamJob) readBack(ctx context.Context) error {
	defer j.restorer.downloads.acquire(ctx, j.Bytes)()
	if _, j.Verified, _ = j.writer.ReadBack(ctx); j.Verified { // otherwise the comparison says what is wrong
		return nil
	}
	missing, err := j.restorer.compareWithBackup(ctx, j.client, j.StreamReport)
	removesMessages := j.As == "" && j.saved.settings.RemovesMessages()
	switch {
	case err != nil:
		return err
	case missing == 0:
		j.Verified = true
	case removesMessages:
		j.Reason = describeRemoved(missing)
	default:
		return term.Reworded("the restored stream is missing %d of the backup's %d messages",
			"it lacks %d of the backup's %d messages", missing, j.Messages).Err()
	}
	return nil
}

func describeRemoved(count uint64) string {
	return fmt.Sprintf("its limits or consumers have removed %d of them since", count)
}

// resume goes on with a stream that an interrupted restore has left with its interim settings.
func (j *streamJob) resume(ctx context.Context) error {
	if err := j.writer.PlaceConsumers(nil, j.restorer.backupReader(j.StreamReport)); err != nil {
		return err
	}
	if err := j.writer.Adopt(ctx, j.restorer.backupReader(j.StreamReport)); err != nil {
		return err
	}
	return j.writer.Replicate(ctx)
}

// compareReplicas waits until each server says that its own replicas are whole. One request tells of all streams of an account.
func (r *accountRestorer) compareReplicas(ctx context.Context, jobs []*streamJob) {
	if r.options.Login.Holdings == nil {
		return
	}
	byAccount := map[bus.AppAccount][]*streamJob{}
	for _, j := range jobs {
		if j.err == nil && j.Replicas > 1 {
			byAccount[j.Account] = append(byAccount[j.Account], j)
		}
	}
	for account, waiting := range byAccount {
		all := slices.Clone(waiting)
		_ = streamio.WaitWhileGrowing(ctx, func() (int64, error) { // the jobs have the errors
			byNode, err := r.options.Login.Holdings(ctx, account)
			for _, j := range waiting {
				j.err = cmp.Or(err, j.writer.CompareReplicas(byNode))
			}
			waiting = slices.DeleteFunc(waiting, func(j *streamJob) bool { return j.err == nil })
			if err != nil || len(waiting) == 0 {
				return 0, nil
			}
			return sumRestored(all, byNode), waiting[0].err
		})
	}
}

// sumRestored returns how many bytes of the jobs' streams the servers have, without those that sources have added since.
func sumRestored(jobs []*streamJob, byNode map[string]map[string]appstream.Holding) (bytes int64) {
	for _, streams := range byNode {
		for _, j := range jobs {
			bytes += min(streams[j.name()].State.Bytes, j.Bytes)
		}
	}
	return bytes
}

func (j *streamJob) open(ctx context.Context) error {
	if err := j.writer.Open(ctx); err != nil {
		return fmt.Errorf("it has its messages, but not all of its settings yet: %w", err)
	}
	return nil
}

// deleteEmptyReaders comes before any upload, because a mirror or source that is to be replaced would not stay empty beside its origin.
func (r *accountRestorer) deleteEmptyReaders(ctx context.Context) {
	streamio.ForEach(r.reports, streamio.MaxConcurrentStreams, func(_ int, report *StreamReport) {
		if report.replacesEmpty && len(report.saved.settings.Origins()) > 0 {
			_ = r.deleteIfEmpty(ctx, report) // its job tries again, and reports a failure
		}
	})
}

// deleteIfEmpty deletes the stream if it has never had a message. It checks that again, because much time may
// have passed since the plan.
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

// record puts the job's outcome into its report.
func (j *streamJob) record() {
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
