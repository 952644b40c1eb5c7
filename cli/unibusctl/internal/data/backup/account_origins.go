package backup

import (
	"context"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/data/streamio"
	"unibus.internal/internal/natsd/jsapi"
)

// This file keeps mirrors and sources from repeating or skipping messages after a restore. A "reader" is a stream that
// mirrors or sources another stream, and that other stream is its "origin".

// originOf returns the account and name of the stream that o, a mirror or source in account, copies from. A stream in
// another account is reached through a share, which its API prefix identifies. The account is "" if no share
// matches.
func (r *accountRestorer) originOf(account bus.AppAccount, o jsapi.Origin) (_ bus.AppAccount, name string) {
	if o.External == nil {
		return account, o.Name
	}

	for _, s := range sharesTo(account, r.knownShares()) {
		if s.Kind == bus.ShareConsumer && s.APIPrefix() == o.External.APIPrefix {
			return s.From, o.Name
		}
	}
	return "", o.Name
}

// pointsTo reports whether o, a mirror or source in account, copies from target's stream.
func (r *accountRestorer) pointsTo(account bus.AppAccount, o jsapi.Origin, target *StreamReport) bool {
	originAccount, name := r.originOf(account, o)
	return originAccount == target.Account && name == target.name()
}

// copiesFrom reports whether reader mirrors or sources origin.
func (r *accountRestorer) copiesFrom(reader, origin *StreamReport) bool {
	return slices.ContainsFunc(reader.saved.settings.Origins(),
		func(o jsapi.Origin) bool { return r.pointsTo(reader.Account, o, origin) })
}

// isRestoredAfter reports whether report's stream must be restored after other's. A stream normally comes before its
// mirrors and sources, so that they find it with its final settings. The order is reversed if a mirror or source has a
// lower max_msg_size, which the servers accept only while the stream that it copies from doesn't exist.
func (r *accountRestorer) isRestoredAfter(report, other *StreamReport) bool {
	hasLowerSizeLimit := func(reader, origin *StreamReport) bool {
		size := reader.saved.settings.MaxMessageSize
		return size > 0 && size < origin.saved.settings.MaxMessageSize
	}
	return (r.copiesFrom(report, other) && !hasLowerSizeLimit(report, other)) ||
		(r.copiesFrom(other, report) && hasLowerSizeLimit(other, report))
}

// planOrigins plans how mirrors and sources continue after the restore. An origin is a stream that they copy from. It
// decides where each restored stream resumes its sources, and which sequence number comes next in each origin. It adds
// notes about possible duplicates.
func (r *accountRestorer) planOrigins(ctx context.Context) (err error) {
	if r.options.As != "" { // a renamed copy has no mirror or sources
		return nil
	}

	// Find out how far each stream had read its sources.
	for _, report := range r.reportsToWrite() {
		report.sources, err = report.original().FindSources(report.saved.Sources, r.backupReader(report))
		if err != nil {
			return err
		}
	}

	// Treat each restored stream as an origin, and account for the streams that copy from it, in the cluster and at
	// remote sites (leaf nodes).
	r.askSites(ctx)
	r.loadCurrentShares(ctx)
	for _, report := range r.reportsToWrite() {
		r.listImporterStreams(ctx, report)
		r.skipUsedSequences(report)
		r.noteExistingSources(report)
		if err := r.noteSiteSources(report); err != nil {
			return err
		}
	}

	r.verifyOrigins(ctx)
	return ctx.Err()
}

// verifyOrigins checks whether each source will find the same stream that it was reading before. It sets
// IsOriginUnverified if it may not, so that its saved position can't be trusted.
func (r *accountRestorer) verifyOrigins(ctx context.Context) {
	for _, report := range r.reports {
		for i, p := range report.sources {
			if site := r.siteOf(report.Account, p.Origin); site != nil {
				site.planSource(report, &report.sources[i], r.backup.CreatedAt)
				continue
			}
			report.sources[i].IsOriginUnverified = !r.isRestoredOrigin(report.Account, p) &&
				!r.hasExistingOrigin(ctx, report.Account, p)
		}
	}
}

// warnOfDuplicates adds the warnings about sources that may copy messages again. It is for a dry run: a real restore
// adds them while it writes the streams.
func (r *accountRestorer) warnOfDuplicates() {
	for _, report := range r.reports {
		for _, p := range report.sources {
			if warning := p.DuplicatesWarning(); warning != "" {
				report.addNote("%s", warning)
			}
		}
	}
}

// listImporterStreams finds the streams in other accounts that may be mirrors of origin, a stream in the backup. A
// mirror that is ahead of the restored origin would skip new messages.
//
// It lists the streams of each account that imports a consumer of origin, and stores them in r.existing. If an account
// can't be read, it adds a note about that risk to origin.
func (r *accountRestorer) listImporterStreams(ctx context.Context, origin *StreamReport) {
	for _, s := range r.knownShares() {
		sharesOrigin := s.Kind == bus.ShareConsumer && s.From == origin.Account && s.Stream == origin.Stream
		_, isListed := r.existing[s.To]
		if !sharesOrigin || isListed || slices.Contains(r.options.Skip, s.To) {
			continue
		}

		// Store the list even after an error, so that the account isn't asked again.
		list, err := r.client(s.To).ListOnce(ctx, "STREAM.LIST")
		r.existing[s.To] = list.Streams
		if err != nil {
			origin.addNote("if account %s has a mirror that is ahead of it, that skips new messages; the account cannot be read: %v",
				s.To, err)
		}
	}
}

// isCopiedByOtherAccount reports whether a stream that already exists in the cluster, in another account, mirrors or
// sources origin, a stream in the backup.
func (r *accountRestorer) isCopiedByOtherAccount(origin *StreamReport) bool {
	for account, streams := range r.existing {
		copiesOrigin := func(o jsapi.Origin) bool { return o.External != nil && r.pointsTo(account, o, origin) }
		if slices.ContainsFunc(streams,
			func(s jsapi.StreamInfo) bool { return slices.ContainsFunc(s.Config.Origins(), copiesOrigin) }) {
			return true
		}
	}
	return false
}

// skipUsedSequences raises origin's last sequence past any that its mirrors and sources have already seen, because they
// would ignore a new message with such a number.
func (r *accountRestorer) skipUsedSequences(origin *StreamReport) {
	// Find the highest sequence that any reader has seen. A mirror that still exists, in the cluster or at a remote
	// site, can be ahead of the backup. If origin removes consumed messages, its readers were backed up after it, so
	// they can be ahead too.
	lastRead := max(origin.LastSeq, r.lastReadAtSites(origin))
	if origin.saved.settings.RemovesConsumed() {
		lastRead = max(lastRead, r.lastReadInBackup(origin))
	}

	for account, streams := range r.existing {
		for _, s := range streams {
			if s.Config.Mirror != nil && r.pointsTo(account, *s.Config.Mirror, origin) {
				lastRead = max(lastRead, s.State.LastSeq)
			}
		}
	}

	// If origin is itself a mirror, it will get the same messages under the same numbers again.
	if lastRead == origin.LastSeq || origin.saved.settings.Mirror != nil {
		return
	}

	origin.addNote("a mirror or source has its messages up to %d, so it continues with %d", lastRead, lastRead+1)
	origin.LastSeq = lastRead
	if origin.Messages == 0 {
		origin.FirstSeq = lastRead + 1
	}
}

// lastReadInBackup returns the highest sequence of origin that any mirror or source in the backup had read.
func (r *accountRestorer) lastReadInBackup(origin *StreamReport) (last uint64) {
	for _, a := range r.backup.accounts {
		for _, s := range a.saved { // a mirror has the same sequence numbers as its origin
			if s.settings.Mirror != nil && r.pointsTo(a.Account, *s.settings.Mirror, origin) {
				last = max(last, s.LastSeq)
			}
		}
	}

	for _, reader := range r.reports {
		for _, p := range reader.sources {
			if r.pointsTo(reader.Account, p.Origin, origin) {
				last = max(last, p.Reached)
			}
		}
	}
	return last
}

// noteExistingSources warns about streams that aren't part of the restore, but have a source that reads from origin, a
// restored stream in the same account. The operator has to fix those, because a restore doesn't change existing
// streams.
//
// Such a source treats the restored stream as new, and starts over at its opt_start_seq (StartSeq). Suppose that the
// restored stream has messages 1 to 100:
//
//   - A source that starts at 150 skips the new messages 101 to 149. It should start at 101.
//   - A source that starts at 1, but has already read up to 41, gets those again. It should start at 42.
func (r *accountRestorer) noteExistingSources(origin *StreamReport) {
	for _, reader := range r.existing[origin.Account] {
		for _, source := range reader.Config.Sources {
			// A source with its own consumer doesn't depend on opt_start_seq.
			if source.Consumer != nil || !r.pointsTo(origin.Account, source, origin) {
				continue
			}

			// The arguments are the reader's name, the problem, the right start and the source. For example: "COPY
			// sources it, is not restored with it, and may get its messages again; to prevent that, set opt_start_seq
			// 42 for the source ORDERS of COPY".
			const advice = "%s sources it, is not restored with it, and %s; to prevent that, set opt_start_seq %d for the source %s of %[1]s"

			// next is where the source should resume: after what it has read (NextOf), but not beyond the restored
			// stream's end.
			switch next := min(reader.NextOf(source), origin.LastSeq+1); {
			case source.StartSeq > origin.LastSeq+1: // it would start beyond the end
				origin.addNote(advice, reader.Config.Name, "may skip its first new messages", origin.LastSeq+1, source.Describe())
			case next > max(source.StartSeq, origin.FirstSeq): // it would start among messages that it already has
				origin.addNote(advice, reader.Config.Name, "may get its messages again", next, source.Describe())
			}
		}
	}
}

// isRestoredOrigin reports whether a source can safely continue from its saved position p. That is so if the stream
// that it copies from (its origin) is restored from this same backup, and p is still a valid position in that stream.
func (r *accountRestorer) isRestoredOrigin(account bus.AppAccount, p streamio.SourcePosition) bool {
	return slices.ContainsFunc(r.reports, func(origin *StreamReport) bool {
		isFromBackup := origin.Action == ActionWrite || origin.Action == ActionSame // being restored now, or already restored
		// The position is valid if the restored origin reaches it: for example, the source had read up to 90, and the
		// origin ends at 100. Two kinds of origin may also end earlier.
		reachesPosition := p.Reached <= origin.LastSeq ||
			origin.saved.settings.RemovesConsumed() || // this restore, or an interrupted one, raises its sequence past its readers
			origin.saved.settings.Mirror != nil // a mirror fetches the missing messages again, under the same numbers

		return isFromBackup && reachesPosition && r.pointsTo(account, p.Origin, origin)
	})
}

// hasExistingOrigin reports whether the cluster still has the stream that the source p was reading. That stream must
// have reached p's position, and either be older than the backup or have been restored. Errors count as false.
func (r *accountRestorer) hasExistingOrigin(ctx context.Context, account bus.AppAccount, p streamio.SourcePosition) bool {
	account, name := r.originOf(account, p.Origin)
	if account == "" || slices.Contains(r.options.Skip, account) {
		return false
	}

	c := r.client(account)
	info, err := c.WaitForLeader(ctx, name)
	if err != nil || info.State.LastSeq < p.Reached {
		return false
	}
	if info.Created.Before(r.backup.CreatedAt) {
		return true
	}

	// The stream was created after the backup. It is a restored copy of the original if its message at that position is
	// from before the backup.
	m, isFound, _ := c.NextMessage(ctx, name, max(p.Reached, 1))
	return isFound && time.Unix(0, m.Nanos).Before(r.backup.CreatedAt)
}
