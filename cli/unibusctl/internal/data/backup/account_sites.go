package backup

import (
	"context"
	"slices"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/wildcard"
	"unibus.internal/cli/unibusctl/internal/data/streamio"
	"unibus.internal/internal/account/sites"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/natsd/snapshot"
)

// This file does for streams at remote sites (leaf nodes) what account_origins.go does for streams in the cluster.

const (
	// siteTimeout is how long a restore waits for the sites, which it asks all at once.
	siteTimeout = 10 * time.Second
	// maxSiteLead is how many sequence numbers a restored stream may skip for a site's mirror. The number comes from a server
	// that we don't control, and nats-server lists every skipped number in memory when it describes a stream.
	maxSiteLead = 1_000_000
	// maxSiteFilters limits the work that a site's answer can cause, since each filter is compared with every restored message.
	maxSiteFilters = 300
)

// UncheckedSite is a remote site that a restore couldn't ask about its streams.
type UncheckedSite struct {
	Account bus.AppAccount `json:"account"`
	Site    bus.Handle     `json:"site"`
}

// askedSite is a remote site and the list of streams that it returned.
type askedSite struct {
	sites.Site
	sites.Streams
	askedAt time.Time // zero if the site gave no usable answer
}

// listSites returns the remote sites that the cluster has now, and those that only the backup has. It leaves out a site
// from the backup that the cluster has revoked since.
func (r *Restorable) listSites(live access.State) []sites.Site {
	all := sites.Known(live)
	for _, s := range sites.Known(r.snap.Users()) {
		if _, _, isInCluster := live.UserByHandle(s.Name); !isInCluster { // if the cluster has the user, its state decides
			all = append(all, s)
		}
	}
	return all
}

// askSites asks the remote sites for their streams, and stores the answers in r.sites. It asks only the sites of
// accounts in which a stream is restored. A site that fails to respond, or whose answer is too large, is left
// unchecked.
func (r *accountRestorer) askSites(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, siteTimeout)
	defer cancel()

	var wg sync.WaitGroup
	for _, site := range r.knownSites {
		isWrittenInAccount := func(report *StreamReport) bool { return report.Account == site.Account && report.Action == ActionWrite }
		if !slices.ContainsFunc(r.reports, isWrittenInAccount) {
			continue
		}

		s := &askedSite{Site: site}
		r.sites = append(r.sites, s)
		if nc, err := r.client(site.Account).Conn(ctx); err == nil {
			wg.Go(func() {
				if streams, err := sites.ListStreams(ctx, nc, site.Name); err == nil && countFilters(streams) <= maxSiteFilters {
					s.Streams, s.askedAt = streams, time.Now()
				}
			})
		}
	}
	wg.Wait()
}

// countFilters returns how many subject filters a site's mirrors and sources apply to streams in the cluster.
func countFilters(streams sites.Streams) (n int) {
	for _, info := range streams.List {
		for _, o := range info.Config.Origins() {
			if sites.IsInCluster(o.Selection) {
				n += max(1, len(o.Transforms))
			}
		}
	}
	return n
}

func (s *askedSite) isChecked() bool { return !s.askedAt.IsZero() && s.IsComplete() }

func (r *accountRestorer) uncheckedSites() (unchecked []UncheckedSite) {
	for _, s := range r.sites {
		if !s.isChecked() {
			unchecked = append(unchecked, UncheckedSite{s.Account, s.Name})
		}
	}
	return unchecked
}

// siteOf returns the remote site that has the stream from which o copies, or nil.
func (r *accountRestorer) siteOf(account bus.AppAccount, o jsapi.Origin) *askedSite {
	for _, s := range r.sites {
		if s.Account == account && s.Name == sites.DomainOf(o.External) {
			return s
		}
	}
	return nil
}

// planSource decides where a restored stream (report) resumes its source p, which copies from a stream at this remote
// site. p.Reached is the last sequence that it had copied when the backup was made. It adds notes about messages that
// will be repeated or missed.
//
// The answer depends on what the site has now:
//
//   - SameOrigin: still the stream from that time, so the position is valid.
//   - NewOrigin: a recreated stream, or none at all. The position doesn't apply to it.
//   - UnknownOrigin: the site didn't answer, or its answer doesn't fit the position.
func (s *askedSite) planSource(report *StreamReport, p *streamio.SourcePosition, backedUpAt time.Time) {
	info, isFound := s.Find(p.Name)
	// The site's clock may be wrong, so compare ages rather than times. Something is from before the backup if its age,
	// by the site's clock, exceeds the backup's age by ours.
	isBeforeBackup := func(t time.Time) bool { return info.Now.Sub(t) > s.askedAt.Sub(backedUpAt) }
	predatesBackup := isFound && isBeforeBackup(info.Created)
	hasOldMessages := info.State.Messages > 0 && isBeforeBackup(info.State.FirstTime)

	// A stream that was created before the site had set its clock only seems old. Its messages give it away: for
	// example, message 5 is newer than the backup, although the source had already copied up to 90.
	reusesNumbers := info.State.Messages > 0 && info.State.FirstSeq <= p.Reached && !hasOldMessages

	origin := streamio.UnknownOrigin
	switch {
	case predatesBackup && info.State.LastSeq >= p.Reached && !reusesNumbers:
		origin = streamio.SameOrigin
	case !predatesBackup && (isFound || s.isChecked()): // isChecked: the site has listed all its streams, so this one really is absent
		origin = streamio.NewOrigin
	}

	p.SetSite(s.Name, origin, report.saved.settings)
	if origin == streamio.NewOrigin && hasOldMessages && p.Reached > 0 {
		report.addNote("site %s has recreated %s with its old messages since the backup, so this stream will copy them again", s.Name, p.Name)
	}

	// If the source has its own consumer at the site, that consumer may already be past the restored position.
	next := p.Reached + 1
	if origin == streamio.NewOrigin {
		next = 1
	}
	if p.Consumer != nil && (origin == streamio.UnknownOrigin || info.State.LastSeq >= next) {
		report.addNote("site %s won't resend the messages that this stream copied after the backup, because the site's consumer has passed "+
			"them. To get them, run this at the site before the restored stream connects to it: %s", s.Name,
			bus.Command(`nats request %s '{"seq": %d}'`, "$JS.API.CONSUMER.RESET."+p.Name+"."+p.Consumer.Name, next))
	}
}

// eachSiteReader calls do for each mirror or source at a remote site that copies from origin.
func (r *accountRestorer) eachSiteReader(origin *StreamReport, do func(site bus.Handle, reader jsapi.StreamInfo, o jsapi.Origin)) {
	for _, s := range r.sites {
		for _, reader := range s.List {
			for _, o := range reader.Config.Origins() {
				if s.Account == origin.Account && o.Name == origin.name() && sites.IsInCluster(o.Selection) {
					do(s.Name, reader, o)
				}
			}
		}
	}
}

// lastReadAtSites returns the highest sequence of a restored stream that a stream at a remote site (a reader) has
// already read, and won't accept again. New messages must get higher numbers than that. For example, the backup ends at
// 100, but a mirror at a site had got to 120, so the result is 120.
//
// There are three kinds of reader. A mirror remembers its position across the restore, and so can a source with its own
// consumer, which may stay attached throughout. A plain source doesn't. It adds notes about readers that the operator
// should recreate.
func (r *accountRestorer) lastReadAtSites(restored *StreamReport) (last uint64) {
	r.eachSiteReader(restored, func(site bus.Handle, reader jsapi.StreamInfo, link jsapi.Origin) {
		// link is the reader's mirror or source setting. A mirror's position is its own last sequence, because it keeps
		// the original numbers.
		isSource := reader.Config.Mirror == nil
		isPlainSource := isSource && link.Consumer == nil
		position := reader.State.LastSeq
		if isSource {
			position = positionOf(reader, link)
		}

		advice := "delete it at the site and create it again"
		if link.Consumer != nil {
			advice += ", together with its consumer in the cluster"
		}

		switch {
		case position <= restored.LastSeq, isPlainSource: // it accepts all new messages
		case position-restored.LastSeq > maxSiteLead: // implausibly far ahead
			restored.addNote("stream %s at site %s is at message %d, too far ahead of the backup to continue from there, so it will "+
				"miss new messages: "+advice, bus.ShellQuote(reader.Config.Name), site, position)
		case isSource: // with its own consumer
			last = max(last, position)
		default:
			// A mirror, which also keeps the messages that the restore has undone.
			restored.addNote("the mirror %s at site %s keeps messages up to %d that the backup doesn't have. To make it match the restored "+
				"stream, "+advice, bus.ShellQuote(reader.Config.Name), site, position)
			last = max(last, position)
		}
	})
	return last
}

// positionOf returns how far reader, a stream at a remote site, has read its source o in the cluster. It returns 0 for
// a mirror.
func positionOf(reader jsapi.StreamInfo, o jsapi.Origin) (seq uint64) {
	for _, source := range reader.Sources {
		if sites.IsInCluster(source.Selection) && source.Describe() == o.Describe() {
			seq = max(seq, source.Seq)
		}
	}
	return seq
}

// siteSource is a source at a remote site, with the range of a restored stream that it will read a second time.
type siteSource struct {
	jsapi.Origin
	site     bus.Handle
	reader   string // the name of the site's stream
	from, to uint64
	repeats  int // how many restored messages it will copy again
}

// willCopyAgain reports whether a remote site's source will copy the restored message m a second time: m is in the
// range that the source reads again, and matches its filters.
func (s *siteSource) willCopyAgain(m snapshot.Message) bool {
	filters := []string{s.Filter}
	if len(s.Transforms) > 0 {
		filters = nil
		for _, t := range s.Transforms {
			filters = append(filters, t.From)
		}
	}

	matches := func(filter string) bool { return filter == "" || wildcard.Matches(filter, m.Subject) }
	return m.Seq >= s.from && m.Seq <= s.to && slices.ContainsFunc(filters, matches)
}

// noteSiteSources adds a warning for each source at a remote site that will copy restored messages of origin that it
// already has. This happens because the site treats the restored stream as new, and forgets its position.
func (r *accountRestorer) noteSiteSources(origin *StreamReport) error {
	// Find the range that each source will read again: from its configured start, or from where its restored consumer
	// stands, up to what it has already read.
	var sources []*siteSource
	r.eachSiteReader(origin, func(site bus.Handle, reader jsapi.StreamInfo, o jsapi.Origin) {
		s := &siteSource{
			Origin: o, site: site, reader: bus.ShellQuote(reader.Config.Name),
			from: o.StartSeq, to: positionOf(reader, o),
		}
		for _, c := range origin.consumers() {
			if o.Consumer != nil && c.Name == o.Consumer.Name {
				s.from = c.State.AckFloor.Stream + 1
			}
		}
		if s.to > 0 {
			sources = append(sources, s)
		}
	})
	if len(sources) == 0 {
		return nil
	}

	// Count the backup's messages in those ranges.
	err := r.backupReader(origin)(func(m snapshot.Message) error {
		for _, s := range sources {
			if s.willCopyAgain(m) {
				s.repeats++
			}
		}
		return nil
	})

	for _, s := range sources {
		const again = "stream %s at site %s already has %d of these messages, and will copy them again"
		switch {
		case s.repeats == 0: // nothing to warn about
		case s.Consumer != nil || origin.saved.settings.RemovesConsumed():
			origin.addNote(again, s.reader, s.site, s.repeats)
		default:
			origin.addNote(again+"; to prevent that, set opt_start_seq %d for its source before you restore",
				s.reader, s.site, s.repeats, min(s.to, origin.LastSeq)+1)
		}
	}
	return err
}
