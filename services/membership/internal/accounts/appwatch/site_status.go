package appwatch

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"unibus.internal/bus"
)

// This file combines the nodes' reports into one status for each remote site.

// reconnectDelay is how long nats-server may take to resume a source after its site is back. Its retries are up to 150 s apart.
const reconnectDelay = 3 * time.Minute

// siteGuide explains each problem of a site, with its repair.
const siteGuide = "unibusctl help site-problems"

// site is the merged state of one remote site. It is immutable once the merge has finished.
type site struct {
	bus.SiteStatus
	check                  *siteCheck // the newest one; never nil
	checkedBy              string     // the node that has its oldest link
	hasDuplicateServerName bool       // two of its links have the same server name
	readers                []siteReader
	items                  []bus.AttentionItem
}

// siteReader is one of the cluster's streams, and the stream at the site that it mirrors or sources.
type siteReader struct {
	stream *streamRecord
	origin originRecord
}

func (s *site) key() siteKey { return siteKey{s.Account, s.Name} }

// Sites returns the sites of the accounts that v allows, sorted by name.
func (w *Watcher) Sites(v Visibility) []bus.SiteStatus {
	list := []bus.SiteStatus{}
	for _, s := range w.currentStats().sites {
		if v(s.Account) {
			list = append(list, s.SiteStatus)
		}
	}
	return list
}

// addSites fills in m.sites with the status of each known remote site whose account allows leaf nodes. It also marks
// the origins of the cluster's mirrors and sources that are at those sites.
func (m *mergedStats) addSites(reports []nodeReport, known []KnownSite, checks map[siteKey]*siteCheck, now time.Time) {
	sitesByKey := map[siteKey]*site{}
	for _, knownSite := range known {
		// A node reports Sites only for an account that allows leaf nodes.
		allowsLeaves := func(r nodeReport) bool { return r.isCurrent && r.Accounts[knownSite.Account].Sites != nil }
		if slices.ContainsFunc(reports, allowsLeaves) {
			sitesByKey[knownSite.key()] = newSite(knownSite, reports, cmp.Or(checks[knownSite.key()], &siteCheck{}))
		}
	}

	// Match each mirror and source with the site that it copies from (its origin). A site's JetStream domain is its
	// name. TrackedOrigins is the watcher's record, and Origins is the public view, in the same order.
	for _, stream := range m.streamsByKey {
		for i, origin := range stream.TrackedOrigins {
			if s := sitesByKey[siteKey{stream.Account, origin.Domain}]; s != nil {
				s.readers = append(s.readers, siteReader{stream, origin})
				stream.Origins[i].Site = s.Name

				// A source can take a while to resume after its site reconnects, so the site still counts as away while
				// the source gets no response (QuietSince is set).
				isResuming := s.State == bus.SiteLinked && now.Sub(s.Since) < reconnectDelay && !origin.QuietSince.IsZero()
				stream.Origins[i].SiteAway = s.State == bus.SiteAway || isResuming
			}
		}
	}

	for _, knownSite := range known {
		if s := sitesByKey[knownSite.key()]; s != nil {
			s.addBacklogs(now)
			s.addProblems(knownSite, now)
			m.sites = append(m.sites, s)
		}
	}
}

// newSite works out whether a remote site is connected, from the leaf node links that the nodes report. The state is
// the first of these that applies:
//  1. linked: a node's current report has a link for the site
//  2. unknown: a node that might have such a link isn't reporting
//  3. away
//
// The code goes the other way: it starts with away, and each later finding overrides the one before.
func newSite(known KnownSite, reports []nodeReport, check *siteCheck) *site {
	s := &site{check: check}
	s.SiteStatus = bus.SiteStatus{
		Name: known.Name, Account: known.Account, State: bus.SiteAway, Since: known.LastSeen, Version: check.Version, Problems: []bus.SiteProblem{},
	}

	var serverNames []string
	for _, r := range reports {
		reported := r.Accounts[known.Account].Sites
		if reported == nil { // the node hasn't reported since this service started
			s.State = bus.SiteUnknown
			continue
		}

		for _, link := range reported.Links {
			switch {
			case link.NKey != known.NKey:
				continue // another site's link
			case !r.isCurrent: // the link is in an outdated report, so it may be gone
				s.State = bus.SiteUnknown
				continue
			case len(serverNames) == 0 || link.Start.Before(s.Since):
				// The oldest link determines the start time, and which node checks the site.
				s.Since = link.Start.UTC()
				s.Version = link.Version
				s.checkedBy = r.node
			}

			// This is a current link of the site. Each of the site's servers has its own, so count them.
			s.hasDuplicateServerName = s.hasDuplicateServerName || slices.Contains(serverNames, link.Server)
			serverNames = append(serverNames, link.Server)
		}
	}

	s.Links = len(serverNames)
	if s.Links > 0 {
		s.State = bus.SiteLinked
	}
	return s
}

// positionIn returns how far the cluster has read the site's stream called name. isRead reports whether any cluster
// stream mirrors or sources it. position is nil unless one of them has been in contact with the stream since the given
// time, because it could otherwise belong to an earlier stream with that name.
func (s *site) positionIn(name string, since time.Time) (position *uint64, isRead bool) {
	for _, reader := range s.readers {
		if reader.origin.Name != name {
			continue
		}
		isRead = true

		// Take the furthest position among the readers that get responses from the site (QuietSince is zero).
		if reader.origin.QuietSince.IsZero() && reader.stream.isReliableSince(since) &&
			(position == nil || reader.origin.Position > *position) {
			position = new(reader.origin.Position)
		}
	}
	return position, isRead
}

// addBacklogs sets the number of messages that have yet to be copied to and from a connected site. A backlog stays nil
// if there is no up-to-date figure for it.
func (s *site) addBacklogs(now time.Time) {
	if s.State != bus.SiteLinked {
		return
	}

	// Use the site's own figure only if it is recent and from the current link.
	if s.check.LinkStart.Equal(s.Since) && now.Sub(s.check.At) < 3*siteCheckInterval {
		s.BacklogToSite = s.check.Backlog
	}

	// Sum the lag of the cluster's mirrors and sources that copy from the site. Give up if one of them gets no response
	// from the site, or has no reliable figure from after the link came up.
	var sum uint64
	for _, r := range s.readers {
		if !r.origin.QuietSince.IsZero() || !r.stream.isReliableSince(s.Since) {
			return
		}
		sum += r.origin.Lag
	}
	s.BacklogToCluster = &sum
}

// addProblems records each problem of a remote site in its status, along with a message for the operator.
func (s *site) addProblems(known KnownSite, now time.Time) {
	// IsCloned is from the last check of the site. The duplicate server name shows that both hosts are still connected.
	if s.check.IsCloned && s.hasDuplicateServerName {
		s.addProblem(bus.SiteCloned, "Two machines are running as site %s, so its messages can be repeated or skipped. "+
			"Stop one, and give it a site name and token of its own.", s.Name)
	}

	for _, name := range s.faultyStreams(false /* isMirror */, now) {
		s.addProblem(bus.SiteRewound, "Stream %s at site %s has gone back to earlier sequence numbers, for example because the site was "+
			"restored from a disk image, so messages may have been skipped or repeated. Follow the guide to recover them without duplicates.",
			bus.ShellQuote(name), s.Name)
	}
	for _, name := range s.faultyStreams(true /* isMirror */, now) {
		s.addProblem(bus.SiteStaleMirror, "Mirror %s at site %s misses new messages, because the cluster's stream was restored or recreated "+
			"and reuses sequence numbers. Back up the mirror first, because it may hold the only copy of some messages. "+
			"Then recreate it at the site, and also its consumer in the cluster if you created one.", bus.ShellQuote(name), s.Name)
	}

	// s.readers are the cluster's mirrors and sources that copy from the site.
	copiesStreams := len(s.readers) > 0 || len(s.check.Streams) > 0
	if copiesStreams && isOutdated(s.Version) {
		s.addProblem(bus.SiteOutdated, "Site %s runs nats-server %s, which can lose messages that are copied to or from its streams. "+
			"Upgrade it to 2.15 or later.", s.Name, bus.ShellQuote(s.Version))
	}

	if known.IsFlapping { // no message, because package connevents reports it with the reason
		s.Problems = append(s.Problems, bus.SiteFlapping)
	}
}

// faultyStreams returns the site's streams that are skipping messages, or recently did. isMirror selects either the
// mirrors of cluster streams, or the other streams.
func (s *site) faultyStreams(isMirror bool, now time.Time) (names []string) {
	for _, stream := range s.check.Streams {
		if stream.IsMirror == isMirror && stream.hasProblem(now) {
			names = append(names, stream.Name)
		}
	}
	return names
}

func (s *site) addProblem(problem bus.SiteProblem, format string, args ...any) {
	if !slices.Contains(s.Problems, problem) {
		s.Problems = append(s.Problems, problem)
	}
	s.items = append(s.items, bus.AttentionItem{
		Kind: bus.AttentionKind("site_" + problem), Urgent: problem != bus.SiteOutdated, Account: s.Account, User: s.Name,
		What: fmt.Sprintf(format, args...), Next: siteGuide,
	})
}

// isOutdated reports whether a nats-server version is older than 2.15, the first in which a source notices that its origin was
// recreated.
func isOutdated(version string) bool {
	var major, minor int
	_, err := fmt.Sscanf(version, "%d.%d", &major, &minor)
	return err == nil && cmp.Or(cmp.Compare(major, 2), cmp.Compare(minor, 15)) < 0
}

// isSilentOnlyForAwaySites reports whether a stream is silent only because sites are away, which their own status already shows.
func isSilentOnlyForAwaySites(s *bus.AppStreamInfo) bool {
	return slices.Contains(s.Faults, bus.AppSilent) && findOrigin(s, bus.AppSilent).Name == ""
}
