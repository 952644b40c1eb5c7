package backup

import (
	"context"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/data/streamio"
	"unibus.internal/internal/jsapi"
)

// This file keeps mirrors and sources from repeating or skipping the messages of their origins after a restore.

// originOf returns the stream that a mirror or source in an account reads. Its account is empty if no share of the backup leads there.
func (r *accountRestorer) originOf(account bus.AppAccount, o jsapi.Origin) (_ bus.AppAccount, name string) {
	if o.External == nil {
		return account, o.Name
	}
	for _, a := range r.backup.accounts {
		for _, s := range sharesTo(account, a.Shares) {
			if s.Kind == bus.ShareConsumer && s.APIPrefix() == o.External.APIPrefix {
				return s.From, o.Name
			}
		}
	}
	return "", o.Name
}

// leadsTo reports whether a mirror or source in an account reads the stream of a report.
func (r *accountRestorer) leadsTo(account bus.AppAccount, o jsapi.Origin, to *StreamReport) bool {
	from, name := r.originOf(account, o)
	return from == to.Account && name == to.name()
}

func (r *accountRestorer) follows(reader, origin *StreamReport) bool {
	return slices.ContainsFunc(reader.saved.settings.Origins(), func(o jsapi.Origin) bool { return r.leadsTo(reader.Account, o, origin) })
}

// comesAfter puts origins first, so that their mirrors and sources find them with their own settings. But the servers accept a lower
// max_msg_size than the origin's only while the origin does not exist.
func (r *accountRestorer) comesAfter(report, other *StreamReport) bool {
	isNarrower := func(reader, origin *StreamReport) bool {
		size := reader.saved.settings.MaxMessageSize
		return size > 0 && size < origin.saved.settings.MaxMessageSize
	}
	return (r.follows(report, other) && !isNarrower(report, other)) || (r.follows(other, report) && isNarrower(other, report))
}

// planOrigins decides where the sources of the written streams go on, and where the numbers of their origins do.
func (r *accountRestorer) planOrigins(ctx context.Context) (err error) {
	if r.options.As != "" {
		return nil
	}
	for _, report := range r.report {
		if report.Action != ActionWrite {
			continue
		}
		if report.sources, err = report.original().FindSources(report.saved.Sources, r.reader(report)); err != nil {
			return err
		}
	}
	r.askSites(ctx)
	for _, report := range r.report {
		if report.Action != ActionWrite {
			continue
		}
		r.listImporters(ctx, report)
		r.continueAfterReaders(report)
		r.noteLivingSources(report)
		if err := r.noteSiteSources(report); err != nil {
			return err
		}
	}
	for _, report := range r.report {
		for i, p := range report.sources {
			if site := r.siteOf(report.Account, p.Origin); site != nil {
				site.placeSource(report, &report.sources[i], r.backup.CreatedAt)
				continue
			}
			report.sources[i].IsOtherOrigin = !r.isRestoredOrigin(report.Account, p) && !r.isLivingOrigin(ctx, report.Account, p)
		}
	}
	return ctx.Err()
}

// warnOfDuplicates gives a dry run the warnings about sources that a real restore gets while it writes the streams.
func (r *accountRestorer) warnOfDuplicates() {
	for _, report := range r.report {
		for _, p := range report.sources {
			if warning := p.DuplicatesWarning(); warning != "" {
				report.note("%s", warning)
			}
		}
	}
}

// listImporters finds the streams of the other accounts that may mirror a stream.
func (r *accountRestorer) listImporters(ctx context.Context, origin *StreamReport) {
	isOfOrigin := func(s bus.AppShare) bool {
		return s.Kind == bus.ShareConsumer && s.From == origin.Account && s.Stream == origin.Stream
	}
	for _, a := range r.backup.accounts {
		_, isListed := r.living[a.Account]
		if isListed || slices.Contains(r.options.Skip, a.Account) || !slices.ContainsFunc(a.Shares, isOfOrigin) {
			continue
		}
		list, err := r.client(a.Account).ListOnce(ctx, "STREAM.LIST")
		if r.living[a.Account] = list.Streams; err != nil {
			origin.note("if account %s has a mirror that is ahead of it, that skips new messages; the account cannot be read: %v", a.Account, err)
		}
	}
}

// hasLivingImporter reports whether another account has a mirror or source of a stream.
func (r *accountRestorer) hasLivingImporter(origin *StreamReport) bool {
	for account, streams := range r.living {
		isOfOrigin := func(o jsapi.Origin) bool { return o.External != nil && r.leadsTo(account, o, origin) }
		if slices.ContainsFunc(streams, func(s jsapi.StreamInfo) bool { return slices.ContainsFunc(s.Config.Origins(), isOfOrigin) }) {
			return true
		}
	}
	return false
}

// continueAfterReaders makes a stream give its next message a number that none of its readers has had, because they take no number twice.
// A mirror that the cluster or a site still has can be ahead of the backup. So can the copy of any reader of a stream that removes consumed
// messages, because it was made later (see isCopiedAfter).
func (r *accountRestorer) continueAfterReaders(origin *StreamReport) {
	last := max(origin.LastSeq, r.lastReadAtSites(origin))
	if origin.saved.settings.RemovesConsumed() {
		last = max(last, r.lastReadInBackup(origin))
	}
	for account, streams := range r.living {
		for _, s := range streams {
			if s.Config.Mirror != nil && r.leadsTo(account, *s.Config.Mirror, origin) {
				last = max(last, s.State.LastSeq)
			}
		}
	}
	if last == origin.LastSeq || origin.saved.settings.Mirror != nil { // a mirror gets the same messages under the same numbers again
		return
	}
	origin.note("a mirror or source has its messages up to %d, so it continues with %d", last, last+1)
	origin.LastSeq = last
	if origin.Messages == 0 {
		origin.FirstSeq = last + 1
	}
}

func (r *accountRestorer) lastReadInBackup(origin *StreamReport) (last uint64) {
	for _, a := range r.backup.accounts {
		for _, s := range a.saved {
			if s.settings.Mirror != nil && r.leadsTo(a.Account, *s.settings.Mirror, origin) {
				last = max(last, s.LastSeq)
			}
		}
	}
	for _, reader := range r.report {
		for _, p := range reader.sources {
			if r.leadsTo(reader.Account, p.Origin, origin) {
				last = max(last, p.Reached)
			}
		}
	}
	return last
}

// noteLivingSources names the streams that will take a restored stream for a new one, and read it from their opt_start_seq. A restore
// changes no stream that exists.
func (r *accountRestorer) noteLivingSources(origin *StreamReport) {
	for _, s := range r.living[origin.Account] {
		for _, o := range s.Config.Sources {
			if o.Consumer != nil || !r.leadsTo(origin.Account, o, origin) {
				continue
			}
			const advice = "%s sources it, is not restored with it, and %s; to prevent that, set opt_start_seq %d for the source %s of %[1]s"
			switch next := min(s.NextOf(o), origin.LastSeq+1); {
			case o.StartSeq > origin.LastSeq+1:
				origin.note(advice, s.Config.Name, "may skip its first new messages", origin.LastSeq+1, o.Describe())
			case next > max(o.StartSeq, origin.FirstSeq):
				origin.note(advice, s.Config.Name, "may get its messages again", next, o.Describe())
			}
		}
	}
}

// isRestoredOrigin reports whether the origin of a source has, or will have, the backup's messages up to its position.
func (r *accountRestorer) isRestoredOrigin(account bus.AppAccount, p streamio.SourcePosition) bool {
	return slices.ContainsFunc(r.report, func(origin *StreamReport) bool {
		isOfBackup := origin.Action == ActionWrite || origin.Action == ActionSame
		// An interrupted restore has let a queue continue after its readers, and a mirror catches up under the same numbers.
		reachesIt := p.Reached <= origin.LastSeq || origin.saved.settings.RemovesConsumed() || origin.saved.settings.Mirror != nil
		return isOfBackup && reachesIt && r.leadsTo(account, p.Origin, origin)
	})
}

// isLivingOrigin reports whether the cluster has the stream that a source had read: it is older than the backup, or has been restored
// with the message at that position.
func (r *accountRestorer) isLivingOrigin(ctx context.Context, account bus.AppAccount, p streamio.SourcePosition) bool {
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
	m, isFound, _ := c.NextMessage(ctx, name, max(p.Reached, 1))
	return isFound && time.Unix(0, m.Nanos).Before(r.backup.CreatedAt)
}
