package backup

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/admin"
	"unibus.internal/bus/stream"
	"unibus.internal/bus/sys"
)

// This file decides which streams of application accounts a restore writes, and writes them.

// ActionFail is the StreamReport.Action of a stream that could not be restored.
const ActionFail = "fail"

// AccountOptions say how the streams of application accounts are copied and restored.
type AccountOptions struct {
	Login AccountLogin
	Skip  []bus.AppAccount
	// ReplaceEmpty deletes a stream that has never had a message, if the backup has more of it. A restore that is interrupted
	// leaves such a stream, and a program makes one when it finds its own missing.
	ReplaceEmpty bool

	anyPlacement bool // the servers have other names and tags than those of the backup's cluster
}

// StreamReport is the result of a restore, or of its plan, for one stream of an application account.
type StreamReport struct {
	Account bus.AppAccount `json:"account"`
	StreamContents
	Action   string `json:"done"` // write, same, skip or fail
	Reason   string `json:"why,omitempty"`
	Verified bool   `json:"verified"` // every message was read back

	saved      *savedStream
	isReplaced bool // an empty stream is deleted first
}

// AccountOmission is something that the backup lacks, and so was not restored.
type AccountOmission struct {
	Account bus.AppAccount `json:"account"`
	Omission
}

// accountRestorer restores the streams of application accounts. It runs before the users are restored, because a program that
// can log in creates its streams anew.
type accountRestorer struct {
	backup  *Restorable
	options AccountOptions
	merge   bool
	logf    func(format string, args ...any)

	clients map[bus.AppAccount]*accountClient
	report  []*StreamReport
}

func (r *accountRestorer) close() {
	for _, c := range r.clients {
		c.close()
	}
}

// plan decides about each stream of accounts without writing anything, and adds the result to out. It returns a bus.Conflict
// error if an account is not declared or too small.
func (r *accountRestorer) plan(ctx context.Context, accounts []*AccountContents, out *Report) error {
	r.clients = map[bus.AppAccount]*accountClient{}
	var declared map[string]sys.AppAccounts
	for _, a := range accounts {
		isSkipped := slices.Contains(r.options.Skip, a.Account)
		for _, o := range a.Omitted {
			out.Omitted = append(out.Omitted, AccountOmission{a.Account, o})
		}
		var reports []*StreamReport
		for _, s := range a.saved {
			report := &StreamReport{Account: a.Account, StreamContents: s.StreamContents, Action: ActionWrite, saved: s}
			if isSkipped {
				report.skip("--skip-account names its account")
			}
			reports = append(reports, report)
		}
		r.report = append(r.report, reports...)
		if isSkipped || len(reports) == 0 {
			continue
		}
		var err error
		if declared == nil {
			if declared, err = r.options.Login.Declared(ctx); err != nil {
				return err
			}
		}
		if err := checkDeclared(a.Account, declared, reports); err != nil {
			return err
		}
		if err := r.planAccount(ctx, a.Account, reports); err != nil {
			return err
		}
	}
	out.Streams = r.report
	return nil
}

func (r *StreamReport) skip(format string, args ...any) {
	r.Action = ActionSkip
	r.Reason = fmt.Sprintf(format, args...)
}

// declareHint tells how to give an account a row or other limits.
const declareHint = "in nodes.env, and apply that with deploy stage and cluster rollout reload (on one machine: local account add); or add --skip-account %s"

func checkDeclared(account bus.AppAccount, declared map[string]sys.AppAccounts, streams []*StreamReport) error {
	for _, node := range slices.Sorted(maps.Keys(declared)) {
		if _, ok := declared[node][account]; ok {
			continue
		}
		return bus.E(bus.Conflict, "the backup has streams of account %s, which %s does not declare; they need %s",
			account, node, strings.Join(needsOf(streams, accountUsage{}).beyond(accountLimits{}), " ")).
			WithHint("declare it "+declareHint, account)
	}
	return nil
}

// needsOf returns the limits that an account needs for the streams to be written. The disk must hold both all that is stored and
// all that max_bytes reserves.
func needsOf(streams []*StreamReport, now accountUsage) accountLimits {
	needs := accountLimits{Streams: now.Streams}
	for _, report := range streams {
		if report.Action != ActionWrite {
			continue
		}
		now.Stored += report.Bytes * int64(report.Replicas)
		needs.Consumers = max(needs.Consumers, int64(report.Consumers))
		if !report.isReplaced {
			now.Reserved += max(report.saved.settings.MaxBytes, 0) * int64(report.Replicas)
			needs.Streams++
		}
	}
	needs.Disk = max(now.Stored, now.Reserved)
	return needs
}

// beyond returns those values of l that exceed limits, as they are written in the inventory.
func (l accountLimits) beyond(limits accountLimits) (words []string) {
	if limits.Disk >= 0 && l.Disk > limits.Disk {
		words = append(words, fmt.Sprintf("disk=%dMB", (l.Disk+1<<20-1)>>20))
	}
	if limits.Streams >= 0 && l.Streams > limits.Streams {
		words = append(words, fmt.Sprintf("streams=%d", l.Streams))
	}
	if limits.Consumers >= 0 && l.Consumers > limits.Consumers {
		words = append(words, fmt.Sprintf("consumers=%d", l.Consumers))
	}
	return words
}

func (r *accountRestorer) planAccount(ctx context.Context, account bus.AppAccount, streams []*StreamReport) error {
	c := &accountClient{account: account, login: r.options.Login}
	r.clients[account] = c
	var list listing
	err := retry(ctx, leaderTimeout, func() (err error) {
		list, err = c.listOnce(ctx, "STREAM.LIST")
		return err
	})
	if err != nil {
		return accountError(account, err)
	}
	for _, report := range streams {
		if err := r.planStream(ctx, c, report, list); err != nil {
			return err
		}
	}
	if !slices.ContainsFunc(streams, func(report *StreamReport) bool { return report.Action == ActionWrite }) {
		return nil
	}
	var usage accountUsage
	if err := c.query(ctx, "INFO", nil, &usage); err != nil {
		return accountError(account, err)
	}
	if lacking := needsOf(streams, usage).beyond(usage.Limits); len(lacking) > 0 {
		return bus.E(bus.Conflict, "account %s is too small for the streams of the backup: it needs at least %s", account, strings.Join(lacking, " ")).
			WithHint("raise its limits "+declareHint, account)
	}
	return nil
}

func accountError(account bus.AppAccount, err error) error {
	if errors.As(err, new(*bus.Error)) {
		return err
	}
	return bus.E(bus.Unavailable, "account %s: %w", account, err).WithHint("repeat the command, or add --skip-account %s", account)
}

func (r *accountRestorer) planStream(ctx context.Context, c *accountClient, report *StreamReport, list listing) error {
	i := slices.IndexFunc(list.Streams, func(s streamInfo) bool { return s.Config.Name == report.Stream })
	isMissing := slices.Contains(list.Missing, report.Stream)
	if i < 0 && !isMissing {
		return nil
	}
	isEmpty, err := c.isEmpty(ctx, report.Stream, 0)
	backupHasMore := isMissing || report.LastSeq > 0 || report.Consumers > list.Streams[i].State.Consumers
	switch {
	case err != nil:
		report.skip("it exists, and does not answer: %v", err)
	case isEmpty && backupHasMore:
		return r.planEmptyStream(report)
	case isMissing:
		report.skip("it exists, and stays as it is")
	default:
		return compareStream(ctx, c, report, list.Streams[i].State)
	}
	return ctx.Err()
}

// isEmpty reports whether a listed stream has never had a message. That includes one that is only a name, as a failed restore
// leaves it. A server also denies having a stream while it starts or lacks a leader, so that answer must last for patience.
func (c *accountClient) isEmpty(ctx context.Context, name string, patience time.Duration) (isEmpty bool, err error) {
	trustedFrom := time.Now().Add(patience)
	err = retry(ctx, leaderTimeout+patience, func() error {
		var info streamInfo
		err := c.call(ctx, "STREAM.INFO."+name, nil, &info)
		switch isAbsent := hasCode(err, codeNoStream); {
		case isAbsent && time.Now().Before(trustedFrom):
			return errNoResponse
		case isAbsent:
			isEmpty = true
			return nil
		case err != nil:
			trustedFrom = time.Now().Add(patience)
			return err
		case info.Cluster.Leader == "" && info.State.LastSeq == 0: // another replica may have more
			return errors.New(whyUnreachable)
		}
		isEmpty = info.State.LastSeq == 0
		return nil
	})
	return isEmpty, err
}

func (r *accountRestorer) planEmptyStream(report *StreamReport) error {
	switch {
	case r.options.ReplaceEmpty:
		report.isReplaced = true
	case r.merge:
		report.skip("it exists, and has never had a message: --replace-empty replaces it")
	default:
		return bus.E(bus.Conflict, "stream %s of account %s exists and is empty; a program or an interrupted restore has made it", report.Stream, report.Account).
			WithHint("add --replace-empty to delete such streams and restore them, or --merge to leave them empty")
	}
	return nil
}

func compareStream(ctx context.Context, c *accountClient, report *StreamReport, here streamState) error {
	if here.Messages >= report.Messages && here.LastSeq >= report.LastSeq {
		read, err := c.readBack(ctx, report.saved)
		if err == nil && read.digest() == report.saved.SHA256 {
			report.Action = ActionSame
			report.Verified = true
			return nil
		}
	}
	report.skip("it exists with %d messages up to %d, and stays as it is", here.Messages, here.LastSeq)
	return ctx.Err()
}

// write restores the streams that plan has chosen, and reads the backup once. A stream that fails is marked in its report, and
// keeps no other from being restored.
func (r *accountRestorer) write(ctx context.Context) error {
	type copyID struct {
		part    string
		attempt uint64
	}
	writes := map[copyID]*streamWriter{}
	for _, report := range r.report {
		if report.Action == ActionWrite {
			writes[copyID{accountPartPrefix + string(report.Account), report.saved.attempt}] = &streamWriter{
				StreamReport: report, restorer: r, client: r.clients[report.Account],
			}
		}
	}
	if len(writes) == 0 {
		return nil
	}
	lines, err := r.backup.decrypt(r.backup.keys)
	if err != nil {
		return err
	}
	_, _, err = scanLines(lines, lineHandler{onRecord: func(part string, record stream.Record) error {
		w := writes[copyID{part, record.Revision}]
		if w == nil || w.Action != ActionWrite {
			return nil
		}
		if err := w.writeRecord(ctx, record); err != nil && ctx.Err() == nil {
			w.fail(ctx, err)
		}
		return ctx.Err()
	}})
	return err
}

// streamWriter restores one stream from its records.
type streamWriter struct {
	*StreamReport
	restorer *accountRestorer
	client   *accountClient
	upload   *upload // nil until the servers have begun
}

func (w *streamWriter) writeRecord(ctx context.Context, r stream.Record) error {
	if r.Key != keyMessages && r.Key != keyStream {
		return nil
	}
	if w.upload == nil {
		if err := w.begin(ctx); err != nil {
			return err
		}
	}
	if r.Key == keyMessages {
		return readBatch(r.Value, func(e entry) error {
			if len(w.saved.settings.Sources) > 0 {
				e = withoutSourceIdentity(e, w.isRestoredOrigin)
			}
			return w.upload.add(ctx, e)
		})
	}
	if err := w.upload.finish(ctx); err != nil {
		return err
	}
	if err := w.client.waitUntilRestored(ctx, w.saved); err != nil {
		return err
	}
	return w.verify(ctx)
}

func (w *streamWriter) begin(ctx context.Context) (err error) {
	w.restorer.logf("account %s: stream %s: %d messages", w.Account, w.Stream, w.Messages)
	if w.isReplaced {
		if err := w.deleteIfEmpty(ctx); err != nil {
			return err
		}
	}
	config := w.saved.Config
	if w.restorer.options.anyPlacement {
		if config, err = withField(config, "placement", nil); err != nil {
			return err
		}
	}
	w.upload, err = beginUpload(ctx, w.client, w.saved, config)
	return err
}

// deleteIfEmpty asks again, because much time may have passed since the plan.
func (w *streamWriter) deleteIfEmpty(ctx context.Context) error {
	isEmpty, err := w.client.isEmpty(ctx, w.Stream, leaderTimeout/2)
	if err != nil || !isEmpty {
		return err
	}
	// The response may get lost with the stream's leader. The list shows whether it is gone.
	_ = w.client.call(ctx, "STREAM.DELETE."+w.Stream, nil, nil)
	return retry(ctx, leaderTimeout, func() error {
		list, err := w.client.listOnce(ctx, "STREAM.LIST")
		isListed := slices.ContainsFunc(list.Streams, func(s streamInfo) bool { return s.Config.Name == w.Stream })
		if isListed || slices.Contains(list.Missing, w.Stream) {
			return errors.New("cannot delete the empty stream")
		}
		return err
	})
}

func (w *streamWriter) verify(ctx context.Context) error {
	read, err := w.client.readBack(ctx, w.saved)
	switch {
	case err != nil:
		return fmt.Errorf("it cannot be read back: %w", err)
	case read.digest() == w.saved.SHA256:
		w.Verified = true
	case read.messages < w.Messages && w.saved.settings.removesMessages():
		w.Reason = fmt.Sprintf("its limits or consumers have removed %d of them since", w.Messages-read.messages)
	default:
		return fmt.Errorf("its messages differ from the backup's: it has %d, and the backup has %d", read.messages, w.Messages)
	}
	return nil
}

func (w *streamWriter) fail(ctx context.Context, err error) {
	if hasCode(err, codeStreamExists) {
		w.skip("it was made or written meanwhile, and stays as it is")
		return
	}
	w.Action = ActionFail
	w.Reason = withHint(err)
	if w.upload != nil {
		// The servers leave a failed restore behind as an empty stream, which programs would take for theirs.
		_ = w.deleteIfEmpty(ctx)
	}
}

// StreamsError returns an error if a stream of an account could not be restored. All else in the report is done then.
func (r Report) StreamsError() error {
	failed := slices.DeleteFunc(slices.Clone(r.Streams), func(report *StreamReport) bool { return report.Action != ActionFail })
	if len(failed) == 0 {
		return nil
	}
	first := failed[0]
	return bus.E(bus.Unavailable, "%d streams of accounts were not restored; the first is %s of %s: %s",
		len(failed), first.Stream, first.Account, first.Reason).
		WithHint("stop their programs, remove the cause, and repeat the restore with --account %s --replace-empty", first.Account)
}

// RestoreAccount writes the streams of one application account that the cluster lacks, or only the one named onlyStream. It
// writes no records, and so changes nobody's access. See also [Report.StreamsError].
func (r *Restorable) RestoreAccount(
	ctx context.Context, live *admin.Live, account bus.AppAccount, onlyStream string, o Options, logf func(format string, args ...any),
) (Report, error) {
	started := time.Now()
	out := r.reportWithoutRecords(o)
	selected, err := r.selectStreams(account, onlyStream)
	if err != nil {
		return out, err
	}
	streams := &accountRestorer{backup: r, options: o.Accounts, merge: true, logf: logf}
	defer streams.close()
	if err := streams.plan(ctx, []*AccountContents{selected}, &out); err != nil || o.DryRun {
		return out, err
	}
	detail := fmt.Sprintf("streams of account %s, backup of %s sha256 %s", account, r.CreatedAt.UTC().Format(time.RFC3339), r.Digest)
	_, err = live.Record(ctx, "cluster.restore", bus.AuditEntry{Detail: detail}, func() (bus.Change, error) {
		err := streams.write(ctx)
		return bus.Change{Verified: err == nil}, err
	})
	out.ElapsedMS = time.Since(started).Milliseconds()
	return out, err
}

func (r *Restorable) selectStreams(account bus.AppAccount, onlyStream string) (*AccountContents, error) {
	selected := newAccountContents(account)
	for _, a := range r.accounts {
		if a.Account != account {
			continue
		}
		for _, s := range a.saved {
			if onlyStream == "" || s.Stream == onlyStream {
				selected.addStream(s)
			}
		}
		for _, o := range a.Omitted {
			if onlyStream == "" || o.Stream == onlyStream {
				selected.Omitted = append(selected.Omitted, o)
			}
		}
	}
	if len(selected.saved) > 0 {
		return selected, nil
	}
	what := "stream"
	if onlyStream != "" {
		what += " " + onlyStream
	}
	return nil, bus.E(bus.NotFound, "%s has no %s of account %s", r.path, what, account).
		WithHint("unibusctl backup verify with --age-identity lists its streams; or use an older backup")
}
