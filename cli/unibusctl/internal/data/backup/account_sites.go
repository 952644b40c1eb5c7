package backup

import (
	"context"
	"slices"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/cli/unibusctl/internal/data/streamio"
	"unibus.internal/internal/jsapi"
	"unibus.internal/internal/sites"
	"unibus.internal/internal/wildcard"
)

// This file does for the streams at remote sites what account_origins.go does for those in the cluster.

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

// askedSite is a site and its answer.
type askedSite struct {
	sites.Site
	sites.Streams
	askedAt time.Time
}

// listSites returns the sites that are in the backup or in the cluster, apart from those that the cluster has revoked since.
func (r *Restorable) listSites(live access.State) []sites.Site {
	all := sites.Known(live)
	for _, s := range sites.Known(r.snap.Users()) {
		if _, _, isInCluster := live.UserByHandle(s.Name); !isInCluster {
			all = append(all, s)
		}
	}
	return all
}

// askSites lists the streams at the sites of each account in which a stream is written.
func (r *accountRestorer) askSites(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, siteTimeout)
	defer cancel()
	var asking sync.WaitGroup
	for _, site := range r.knownSites {
		isWritten := func(report *StreamReport) bool { return report.Account == site.Account && report.Action == ActionWrite }
		if !slices.ContainsFunc(r.report, isWritten) {
			continue
		}
		s := &askedSite{Site: site}
		r.sites = append(r.sites, s)
		if nc, err := r.client(site.Account).Conn(ctx); err == nil {
			asking.Go(func() {
				if streams, err := sites.ListStreams(ctx, nc, site.Name); err == nil && countFilters(streams) <= maxSiteFilters {
					s.Streams, s.askedAt = streams, time.Now()
				}
			})
		}
	}
	asking.Wait()
}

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

// siteOf returns the site that has the origin of a source, or nil.
func (r *accountRestorer) siteOf(account bus.AppAccount, o jsapi.Origin) *askedSite {
	for _, s := range r.sites {
		if s.Account == account && s.Name == sites.DomainOf(o.External) {
			return s
		}
	}
	return nil
}

// placeSource decides where a restored stream resumes its source at the site.
func (s *askedSite) placeSource(report *StreamReport, p *streamio.SourcePosition, backedUpAt time.Time) {
	info, isFound := s.Find(p.Name)
	// The site's clock may be wrong, so compare ages rather than times.
	isBeforeBackup := func(t time.Time) bool { return info.Now.Sub(t) > s.askedAt.Sub(backedUpAt) }
	isOlder := isFound && isBeforeBackup(info.Created)
	hasOldMessages := info.State.Messages > 0 && isBeforeBackup(info.State.FirstTime)
	// A stream that was created before the site had set its clock only seems old. Its first message gives it away.
	reusesNumbers := info.State.Messages > 0 && info.State.FirstSeq <= p.Reached && !hasOldMessages
	found := streamio.UnknownOrigin
	switch {
	case isOlder && info.State.LastSeq >= p.Reached && !reusesNumbers:
		found = streamio.SameOrigin
	case !isOlder && (isFound || s.isChecked()):
		found = streamio.NewOrigin
	}
	p.SetSite(s.Name, found, report.saved.settings)
	if found == streamio.NewOrigin && hasOldMessages && p.Reached > 0 {
		report.note("site %s has recreated %s with its old messages since the backup, so this stream will copy them again", s.Name, p.Name)
	}
	next := p.Reached + 1
	if found == streamio.NewOrigin {
		next = 1
	}
	if p.Consumer != nil && (found == streamio.UnknownOrigin || info.State.LastSeq >= next) {
		report.note("site %s won't resend the messages that this stream copied after the backup, because the site's consumer has passed "+
			"them. To get them, run this at the site before the restored stream connects to it: %s", s.Name,
			bus.Command(`nats request %s '{"seq": %d}'`, "$JS.API.CONSUMER.RESET."+p.Name+"."+p.Consumer.Name, next))
	}
}

// eachSiteReader calls do for each mirror or source, at a site that has answered, that reads a restored stream.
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

// lastReadAtSites returns the highest plausible sequence number of a stream that a site won't take again. That applies to mirrors,
// and to sources with a consumer of their own, which can stay attached to it throughout the restore.
func (r *accountRestorer) lastReadAtSites(origin *StreamReport) (last uint64) {
	r.eachSiteReader(origin, func(site bus.Handle, reader jsapi.StreamInfo, o jsapi.Origin) {
		end := reader.State.LastSeq
		if reader.Config.Mirror == nil {
			end = positionOf(reader, o)
		}
		recreate := "delete it at the site and create it again"
		if o.Consumer != nil {
			recreate += ", together with its consumer in the cluster"
		}
		switch {
		case end <= origin.LastSeq, reader.Config.Mirror == nil && o.Consumer == nil:
		case end-origin.LastSeq > maxSiteLead:
			origin.note("stream %s at site %s is at message %d, too far ahead of the backup to continue from there, so it will "+
				"miss new messages: "+recreate, bus.ShellQuote(reader.Config.Name), site, end)
		case reader.Config.Mirror == nil:
			last = max(last, end)
		default:
			origin.note("the mirror %s at site %s keeps messages up to %d that the backup doesn't have. To make it match the restored "+
				"stream, "+recreate, bus.ShellQuote(reader.Config.Name), site, end)
			last = max(last, end)
		}
	})
	return last
}

// positionOf returns how far a site's stream has read a source in the cluster. It returns 0 for a mirror.
func positionOf(reader jsapi.StreamInfo, o jsapi.Origin) (seq uint64) {
	for _, told := range reader.Sources {
		if sites.IsInCluster(told.Selection) && told.Describe() == o.Describe() {
			seq = max(seq, told.Seq)
		}
	}
	return seq
}

// siteSource is a source at a site, and the range of a restored stream that it will read a second time.
type siteSource struct {
	jsapi.Origin
	site     bus.Handle
	reader   string
	from, to uint64
	repeats  int
}

func (s *siteSource) selects(m streamio.Message) bool {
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

// noteSiteSources names the sites that will get restored messages which they already have. A site takes the restored stream
// for a new one, and forgets its position.
func (r *accountRestorer) noteSiteSources(origin *StreamReport) error {
	var sources []*siteSource
	r.eachSiteReader(origin, func(site bus.Handle, reader jsapi.StreamInfo, o jsapi.Origin) {
		s := &siteSource{Origin: o, site: site, reader: bus.ShellQuote(reader.Config.Name), from: o.StartSeq, to: positionOf(reader, o)}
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
	err := r.reader(origin)(func(m streamio.Message) error {
		for _, s := range sources {
			if s.selects(m) {
				s.repeats++
			}
		}
		return nil
	})
	for _, s := range sources {
		const again = "stream %s at site %s already has %d of these messages, and will copy them again"
		switch {
		case s.repeats == 0:
		case s.Consumer != nil || origin.saved.settings.RemovesConsumed():
			origin.note(again, s.reader, s.site, s.repeats)
		default:
			origin.note(again+"; to prevent that, set opt_start_seq %d for its source before you restore",
				s.reader, s.site, s.repeats, min(s.to, origin.LastSeq)+1)
		}
	}
	return err
}
