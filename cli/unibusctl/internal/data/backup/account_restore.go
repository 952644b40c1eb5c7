package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/data/streamio"
	"unibus.internal/internal/account/applimit"
	"unibus.internal/internal/account/sites"
	"unibus.internal/internal/control/admin"
	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/natsd/snapshot"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/natsd/sys"
)

// This file decides which streams of application accounts a restore writes.

// ActionFail is the StreamReport.Action of a stream that could not be restored.
const ActionFail = "fail"

// AccountOptions control how the streams of application accounts are backed up and restored.
type AccountOptions struct {
	Login AccountLogin
	Skip  []bus.AppAccount
	// ReplaceEmpty deletes a stream that has never had a message, so that the backup's stream can replace it. An
	// interrupted restore leaves such a stream, and an application creates one when it finds its stream missing.
	ReplaceEmpty bool
	// As is a new name for the one stream that [Restorable.RestoreAccount] writes. The result is a read-only copy.
	As string

	anyPlacement bool // drop placements, because the servers have different names and tags than the original ones
}

// StreamReport is the result of a restore, or of its plan, for one stream of an application account.
type StreamReport struct {
	Account bus.AppAccount `json:"account"`
	StreamContents
	Action   string `json:"done" doc:"The result: write (restored), same (already present), skip or fail. If any stream fails, the exit code is 3."`
	Reason   string `json:"why,omitempty"`
	Verified bool   `json:"verified" doc:"True if every message was read back correctly."`

	As    string   `json:"as,omitempty" doc:"The stream's new name, if you restored it with --as."`
	Notes []string `json:"notes,omitempty" doc:"How the stream differs from the one in the backup."`

	MissingConsumers []MissingConsumer `json:"missing_consumers,omitempty" doc:"For a stream that already exists, the consumers that are in the backup but not in the cluster."`

	saved               *savedStream
	sources             []streamio.SourcePosition
	maxPayload          int    // the servers' max_payload
	singleReplicaReason string // see streamio.Writer
	alreadyExists       bool   // the cluster had a stream with this name, which responded
	replacesEmpty       bool   // an existing empty stream is deleted first
	isUnfinished        bool   // an interrupted restore wrote the stream, but may not have applied its final settings
}

// name returns the stream's name in the cluster.
func (r *StreamReport) name() string { return cmp.Or(r.As, r.Stream) }

// original describes the backed-up stream, as it is to be written.
func (r *StreamReport) original() streamio.Stream {
	return streamio.Stream{
		Config: r.saved.settings, Created: r.saved.Created, Extent: r.Extent, Bytes: r.Bytes,
		LargestMessage: r.saved.sizes.stored, MaxPayload: r.maxPayload, Consumers: r.consumers(),
	}
}

// consumers returns the consumers to restore. A copy under another name gets none, because they would deliver its
// messages a second time.
func (r *StreamReport) consumers() []streamio.Consumer {
	if r.As != "" {
		return nil
	}
	return r.saved.ConsumerStates
}

func (r *StreamReport) addNote(format string, args ...any) {
	r.Notes = append(r.Notes, fmt.Sprintf(format, args...))
}

// AccountOmission is something that the backup is missing, and that therefore wasn't restored.
type AccountOmission struct {
	Account bus.AppAccount `json:"account"`
	Omission
}

// accountRestorer restores the streams of application accounts. It runs before the users are restored, because an
// application that can log in would recreate its streams itself.
type accountRestorer struct {
	backup  *Restorable
	options AccountOptions
	merge   bool
	logf    func(format string, args ...any)

	// interruptedSince returns when an unfinished restore of the same streams from this backup began, or the zero time. It may be nil.
	interruptedSince func(context.Context) (time.Time, error)

	clients  map[bus.AppAccount]*streamio.Client
	existing map[bus.AppAccount][]jsapi.StreamInfo // the streams that the cluster already had, and that aren't replaced
	reports  []*StreamReport

	currentShares []bus.AppShare // see loadCurrentShares

	knownSites []sites.Site
	sites      []*askedSite // the sites of the accounts in which a stream is written

	uploads, downloads transferLimiter
	logMu              sync.Mutex
}

// client returns the account's client, and creates it if needed. It may be called only while planning.
func (r *accountRestorer) client(account bus.AppAccount) *streamio.Client {
	if r.clients[account] == nil {
		r.clients[account] = r.options.Login.client(account)
	}
	return r.clients[account]
}

// backupReader returns a function that reads the backup's messages of report's stream.
func (r *accountRestorer) backupReader(report *StreamReport) streamio.ReadFunc {
	return func(each func(snapshot.Message) error) error {
		return r.backup.readMessages(report.saved, func(m snapshot.Message) error { return each(report.renameSubject(m)) })
	}
}

func (r *accountRestorer) close() {
	for _, c := range r.clients {
		c.Close()
	}
}

// plan decides what to do with each backed-up stream of the given accounts, without writing anything, and adds the
// result to out. It returns a bus.Conflict error if an account doesn't exist or is too small.
func (r *accountRestorer) plan(ctx context.Context, accounts []*AccountContents, out *Report) error {
	r.clients = map[bus.AppAccount]*streamio.Client{}
	r.existing = map[bus.AppAccount][]jsapi.StreamInfo{}
	// The accounts that each server has are fetched when first needed.
	fetchDeclared := sync.OnceValues(func() (map[string]sys.AppAccounts, error) { return r.options.Login.Declared(ctx) })

	for _, a := range accounts {
		for _, o := range a.Omitted {
			out.Omitted = append(out.Omitted, AccountOmission{a.Account, o})
		}

		reports := r.newReports(a)
		r.reports = append(r.reports, reports...)
		if slices.Contains(r.options.Skip, a.Account) {
			for _, report := range reports {
				report.skip("--skip-account names its account")
			}
			continue
		}
		if len(reports) == 0 {
			continue
		}

		declared, err := fetchDeclared()
		if err != nil {
			return err
		}
		if err := checkDeclared(a.Account, declared, reports); err != nil {
			return err
		}
		if err := r.planAccount(ctx, a.Account, reports); err != nil {
			return err
		}
	}

	// With all streams planned, decide where their mirrors and sources continue.
	out.Streams = r.reports
	err := r.planOrigins(ctx)
	if err != nil {
		return err
	}

	out.UncheckedSites = r.uncheckedSites()
	out.MissingShares, err = r.findMissingShares(ctx, accounts)
	return err
}

// newReports returns a report for each backed-up stream of an account, with ActionWrite.
func (r *accountRestorer) newReports(a *AccountContents) (reports []*StreamReport) {
	for _, s := range a.saved {
		report := &StreamReport{Account: a.Account, StreamContents: s.StreamContents, Action: ActionWrite, As: r.options.As, saved: s}
		report.Consumers = len(report.consumers())
		reports = append(reports, report)
	}
	return reports
}

// reportsToWrite returns the reports of the streams that are planned to be written.
func (r *accountRestorer) reportsToWrite() []*StreamReport {
	return slices.DeleteFunc(slices.Clone(r.reports), func(report *StreamReport) bool { return report.Action != ActionWrite })
}

// fail marks the stream as not restored because of err.
func (r *StreamReport) fail(err error) {
	r.Action = ActionFail
	r.Verified = false
	r.Reason = withHint(err)
}

func (r *StreamReport) skip(format string, args ...any) {
	r.Action = ActionSkip
	r.Reason = fmt.Sprintf(format, args...)
}

// planAccount decides what to do with each of one account's backed-up streams. It returns a bus.Conflict error if those
// that need writing don't fit within the account's limits.
func (r *accountRestorer) planAccount(ctx context.Context, account bus.AppAccount, streams []*StreamReport) error {
	c := r.client(account)
	list, err := c.ListStreams(ctx)
	if err != nil {
		return accountError(account, err)
	}

	for _, report := range streams {
		if err := r.planStream(ctx, c, report, list); err != nil {
			return err
		}
	}

	// Remember the existing streams, except for the empty ones that will be replaced.
	r.existing[account] = slices.DeleteFunc(list.Streams, func(s jsapi.StreamInfo) bool {
		return slices.ContainsFunc(streams,
			func(report *StreamReport) bool { return report.replacesEmpty && report.name() == s.Config.Name })
	})
	if !slices.ContainsFunc(streams, func(report *StreamReport) bool { return report.Action == ActionWrite }) {
		return nil
	}

	if err := checkMaxPayload(ctx, c, account, streams); err != nil {
		return err
	}
	return planSpace(ctx, c, account, streams)
}

// planSpace checks that the streams to be written fit within the account's limits, and decides which of them have room
// for the faster upload. It returns a bus.Conflict error if they don't fit.
func planSpace(ctx context.Context, c *streamio.Client, account bus.AppAccount, streams []*StreamReport) error {
	var usage jsapi.AccountInfo
	if err := c.Query(ctx, "INFO", nil, &usage); err != nil {
		return accountError(account, err)
	}

	needs := requiredLimits(streams, usage)

	// lacking has a setting such as "disk=300MB" for each limit that is too low.
	lacking := applimit.Lacking(usage.Limits /* current */, needs /* minimum */, needs /* to suggest */)
	if len(lacking) == 0 {
		// Everything fits. Uploading to two replicas at once is faster, but needs spare disk space, so decide which
		// streams have room for it.
		reservePairSpace(streams, streamio.SpareDisk{Limit: usage.Limits.Disk, Needed: needs.Disk})
		return nil
	}

	// The account is too small. If it only just is, it was probably full when it was backed up.
	explanation := ""
	if overrun := needs.Disk - usage.Limits.Disk; overrun > 0 && overrun <= max(maxDiskOverrun, usage.Limits.Disk/10) {
		explanation = " (a full account exceeds its limit a little, but a restore must fit within the limit)"
	}

	// adviseHeadroom may add a higher recommendation, because a full stream needs some spare space to discard old
	// messages.
	return bus.E(bus.Conflict, "account %s is too small for the streams of the backup: it needs at least %s%s%s",
		account, strings.Join(lacking, " "), explanation, adviseHeadroom(streams, usage)).
		WithHint("raise its limits "+declareHint, account)
}

// accountError wraps an error from restoring account as bus.Unavailable, unless it is already a *bus.Error.
func accountError(account bus.AppAccount, err error) error {
	if errors.As(err, new(*bus.Error)) {
		return err
	}
	return bus.E(bus.Unavailable, "cannot restore account %s: %w", account, err).WithHint("repeat the command, or add --skip-account %s", account)
}

// planStream decides what to do with one backed-up stream, given the cluster's list of streams, and records that in
// report. If the stream doesn't exist, the report keeps its initial action, ActionWrite.
func (r *accountRestorer) planStream(ctx context.Context, c *streamio.Client, report *StreamReport, list streamio.Listing) error {
	i := slices.IndexFunc(list.Streams, func(s jsapi.StreamInfo) bool { return s.Config.Name == report.name() })
	isUnresponsive := slices.Contains(list.Missing, report.name()) // listed, but its state is unknown
	if i < 0 && !isUnresponsive {
		return nil
	}

	// The stream exists. If it has never had a message and the backup has more to offer, it may be replaced.
	isEmpty, err := c.IsEmpty(ctx, report.name(), 0 /* gracePeriod */)
	backupHasMore := isUnresponsive || report.LastSeq > 0 || report.Consumers > list.Streams[i].State.Consumers
	switch {
	case err != nil:
		report.skip("it exists, and does not answer: %v", err)
	case isEmpty && backupHasMore:
		return r.planEmptyStream(report)
	case isUnresponsive:
		report.skip("it exists, and stays as it is")
	default:
		if err := r.planExistingStream(ctx, c, report, list.Streams[i]); err != nil {
			return err
		}
		report.findMissingConsumers(ctx, c, list.Streams[i])
	}
	return ctx.Err()
}

// planEmptyStream decides what to do if the cluster has an empty stream with the name of a backed-up one. It returns a
// bus.Conflict error unless the options say to replace or to keep the empty stream.
func (r *accountRestorer) planEmptyStream(report *StreamReport) error {
	switch {
	case r.options.ReplaceEmpty:
		report.replacesEmpty = true
	case r.merge: // existing streams are left alone instead of causing an error
		report.skip("it exists, and has never had a message: --replace-empty replaces it")
	default:
		return bus.E(bus.Conflict, "stream %s of account %s already exists and is empty; "+
			"an application or an interrupted restore created it", report.name(), report.Account).
			WithHint("add --replace-empty to delete the empty streams and restore them from the backup, or --merge to leave them empty")
	}
	return nil
}

// planExistingStream decides about a stream that is in the backup and already exists in the cluster. The stream is
// never overwritten. It is reported as "the same" in two cases, and otherwise as skipped:
//
//   - It has all of the backup's messages.
//   - An interrupted restore of this backup wrote it, and its limits or consumers can have removed the missing messages
//     since.
func (r *accountRestorer) planExistingStream(ctx context.Context, c *streamio.Client, report *StreamReport, existing jsapi.StreamInfo) error {
	report.alreadyExists = true

	// A restore marks a stream in its metadata until the stream is finished.
	hasUnfinishedMark := existing.Config.Metadata[unfinishedKey] == report.saved.SHA256
	isFromEarlierRestore := hasUnfinishedMark

	// Without the mark, only the audit log can tell. Ask it only if the answer matters, that is, if the stream removes
	// messages.
	if !hasUnfinishedMark && existing.Config.RemovesMessages() {
		var err error
		isFromEarlierRestore, err = r.isFromInterruptedRestore(ctx, existing)
		if err != nil {
			return err
		}
	}

	// Compare the messages only if the counts allow a match.
	hasEnoughMessages := isFromEarlierRestore || existing.State.Messages >= report.Messages
	if existing.State.LastSeq >= report.LastSeq && hasEnoughMessages {
		missing, err := r.compareWithBackup(ctx, c, report)

		// The second case depends on the settings in the backup. It doesn't apply to a read-only copy under another
		// name (As).
		mayHaveRemoved := isFromEarlierRestore && report.As == "" && report.saved.settings.RemovesMessages()
		if err == nil && (missing == 0 || mayHaveRemoved) {
			report.Action = ActionSame
			report.Verified = missing == 0
			report.isUnfinished = hasUnfinishedMark
			if missing > 0 {
				report.Reason = describeRemoved(missing)
			}
			return nil
		}
	}

	// The stream differs, or couldn't be compared. Either way, leave it alone. That is an error only if ctx was
	// canceled.
	report.skip("it exists with %d messages up to %d, and stays as it is", existing.State.Messages, existing.State.LastSeq)
	return ctx.Err()
}

// isFromInterruptedRestore reports whether a stream was created after an unfinished restore of this backup began,
// according to the audit log.
func (r *accountRestorer) isFromInterruptedRestore(ctx context.Context, existing jsapi.StreamInfo) (bool, error) {
	if r.interruptedSince == nil {
		return false, nil
	}
	began, err := r.interruptedSince(ctx)
	if err != nil {
		return false, err
	}
	return !began.IsZero() && existing.Created.After(began.Add(-stream.ClockTolerance)), nil
}

// StreamsError returns an error if a stream of an application account couldn't be restored. Everything else in the
// report has still been done.
func (r Report) StreamsError() error {
	failed := slices.DeleteFunc(slices.Clone(r.Streams),
		func(report *StreamReport) bool { return report.Action != ActionFail })
	if len(failed) == 0 {
		return nil
	}

	first := failed[0]
	return bus.E(bus.Unavailable, "%d application streams were not restored; the first is %s in account %s: %s",
		len(failed), first.Stream, first.Account, first.Reason).
		WithHint("stop the applications that use these streams, fix the cause, and repeat the restore with --account %s --replace-empty",
			first.Account)
}

// SkippedError returns a bus.Conflict error if a stream was skipped. Use it when the user asked for that stream by
// name.
func (r Report) SkippedError() error {
	i := slices.IndexFunc(r.Streams, func(report *StreamReport) bool { return report.Action == ActionSkip })
	if i < 0 {
		return nil
	}
	s := r.Streams[i]
	return bus.E(bus.Conflict, "stream %s of account %s is not restored: %s", s.name(), s.Account, s.Reason).
		WithHint("restore the stream under an unused name with --as NAME. Or stop its applications and delete it first, " +
			"which loses everything written since the backup")
}

// RestoreAccount restores the streams of one application account that the cluster is missing, or just onlyStream if
// that is set. It writes no access records, and so changes nobody's access. A stream that fails is recorded in the
// report instead of being returned as an error: see [Report.StreamsError].
func (r *Restorable) RestoreAccount(
	ctx context.Context, live *admin.Live, account bus.AppAccount, onlyStream string, o Options, logf func(format string, args ...any),
) (Report, error) {
	started := time.Now()
	r.blocks.countReads(ctx) // reading the backup counts as progress
	out := r.reportWithoutRecords(o)
	selected, err := r.selectStreams(account, onlyStream)
	if err != nil {
		return out, err
	}

	// detail is the text of the audit entry, by which a repeated restore finds this one.
	detail := fmt.Sprintf("streams of account %s, %s", account, r.describeForAudit())
	if onlyStream != "" {
		detail += fmt.Sprintf(", only %q", cmp.Or(o.Accounts.As, onlyStream))
	}

	restorer := &accountRestorer{backup: r, options: o.Accounts, merge: true, logf: logf, knownSites: r.listSites(live.View.State())}
	restorer.interruptedSince = func(ctx context.Context) (time.Time, error) { return r.findUnfinishedRestore(ctx, live, detail) }
	defer restorer.close()
	if err := restorer.plan(ctx, []*AccountContents{selected}, &out); err != nil {
		return out, err
	}
	if o.DryRun {
		restorer.warnOfDuplicates()
		return out, nil
	}

	var streamsErr error
	_, err = live.Record(ctx, "cluster.restore", bus.AuditEntry{Detail: detail}, func() (bus.Change, error) {
		if err := restorer.write(ctx); err != nil {
			return bus.Change{}, err
		}
		restorer.releaseConsumers(ctx)  // undo the temporary settings that kept consumers from expiring
		streamsErr = out.StreamsError() // audit the failure, so that a repeated restore knows that this one is unfinished
		return bus.Change{Verified: streamsErr == nil}, streamsErr
	})
	if streamsErr != nil {
		err = nil // the caller gets it from the report
	}
	out.ElapsedMS = time.Since(started).Milliseconds()
	return out, err
}

// findUnfinishedRestore returns when an unfinished restore began, or the zero time if there is none. detail is the text
// of that restore's audit entry. It searches the audit log for the first such restore since the last successful one.
func (r *Restorable) findUnfinishedRestore(ctx context.Context, live *admin.Live, detail string) (began time.Time, err error) {
	for q := (bus.AuditQuery{Action: "cluster.restore", Since: r.CreatedAt, Limit: auditPageSize}); ; {
		page, next, err := live.Audit(ctx, q)
		if err != nil {
			return began, err
		}

		for _, e := range page {
			// The entry must be about this backup file, and its text must be a prefix of detail. A prefix is enough
			// because a restore of the whole account, which has a shorter text, counts too, and because the audit log
			// truncates long text.
			isSame := strings.Contains(e.Detail, r.Digest) && strings.HasPrefix(detail, e.Detail)
			switch {
			case isSame && e.Kind == bus.AuditOutcome && e.Code == "": // it succeeded
				began = time.Time{}
			case isSame && began.IsZero():
				began = e.At
			}
		}

		if next == "" {
			return began, nil
		}
		q.After = next
	}
}

// selectStreams returns the backup's contents for account, reduced to onlyStream if that is set. If there is no such
// stream, it returns a bus.NotFound error that may suggest a similar name.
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
	suggestion := ""
	if similar := r.FindSimilar(Wanted{Account: account, Stream: onlyStream}); similar != "" {
		suggestion = "; did you mean " + similar + "?"
	}
	return nil, bus.E(bus.NotFound, "cannot restore the requested streams: backup file %s has no %s of account %s%s",
		r.path, what, account, suggestion).
		WithHint("list the streams in this file with unibusctl backup verify and --age-identity, or use an older backup")
}
