package plan

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/wildcard"
	"unibus.internal/cli/unibusctl/internal/data/migrate/oldcluster"
	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/natsd/shareset"
)

// planOrigins handles the account's streams that mirror or source a stream in another account (their origin). In
// unibus, they read through a consumer that the other account shares, so this adds a share for each, or a finding if
// that isn't possible. The stream copy creates the consumers later.
func (p *planner) planOrigins(a *Account) {
	for _, s := range a.streams {
		for _, origin := range s.Config.Origins() {
			if origin.External == nil {
				continue
			}

			finding := Finding{Kind: Change, Who: []string{a.streamLabel(s)}}
			if share, err := p.shareForOrigin(a, s, origin); err != nil {
				finding.Kind = CannotMove
				finding.What = fmt.Sprintf("A mirror or source of a stream in another account or domain gets no new messages: %v.", err)
				finding.Instead = "Keep the old cluster for it, or run a relay that is a client of both."
			} else {
				p.Shares = append(p.Shares, share)
				finding.What = fmt.Sprintf("A mirror or source of a stream in %s goes on through a shared consumer, and so gets other settings.", share.From)
				finding.Instead = fmt.Sprintf("Copy %s before %s. A program that creates or updates the stream must keep the new settings.", share.From, a.Name)
			}
			p.addFinding(finding)
		}
	}
}

// shareForOrigin returns the consumer share through which stream s of account a can go on reading origin, a stream in
// another account. The error says why no such share is possible.
func (p *planner) shareForOrigin(a *Account, s oldcluster.Stream, origin jsapi.Origin) (bus.AppShare, error) {
	exporter := p.findExporter(a, origin)
	if exporter == nil {
		return bus.AppShare{}, errors.New("no import leads to its origin in an account that moves")
	}

	// Check that the origin exists, if the exporter's streams were read.
	isOrigin := func(other oldcluster.Stream) bool { return other.Config.Name == origin.Name }
	if exporter.Usage != nil && !slices.ContainsFunc(exporter.streams, isOrigin) {
		return bus.AppShare{}, fmt.Errorf("%s has no stream %s", exporter.OldName, origin.Name)
	}

	share := bus.AppShare{
		From: exporter.Name, To: a.Name, Kind: bus.ShareConsumer,
		Stream: origin.Name, Consumer: oldcluster.SharedConsumer(a.Name, s.Config.Name, origin),
	}
	return share, shareset.ValidateAmong(share, p.Shares, p.accountNames())
}

// findExporter returns the account from which a can currently mirror or source origin, or nil if there is none. A
// stream's settings can name any origin, so they prove nothing. Instead, it checks that an import and its export allow
// the JetStream API request with which the server starts to read.
func (p *planner) findExporter(a *Account, origin jsapi.Origin) *Account {
	for _, imp := range a.old.Imports {
		exporter := p.account(imp.From)
		if exporter == nil || !imp.IsService {
			continue
		}
		if _, isOffered := findExport(exporter.old, a.old, imp); !isOffered {
			continue
		}

		for _, request := range sourcingRequests(origin) {
			// The import must cover the request under both of its names: with the origin's API prefix in this account,
			// and with $JS.API in the exporter.
			isImported := wildcard.Covers(destinationPattern(imp.As), strings.TrimSuffix(origin.External.APIPrefix, ".")+request)
			if isImported && wildcard.Covers(imp.Subject, "$JS.API"+request) {
				return exporter
			}
		}
	}
	return nil
}

// sourcingRequests returns the JetStream API subjects, without the API prefix, that a server can use to start mirroring
// or sourcing o. Access to any one of them is enough.
func sourcingRequests(o jsapi.Origin) []string {
	create := ".CONSUMER.CREATE." + o.Name
	switch filters := oldcluster.FiltersOf(o); {
	case o.Consumer != nil: // the origin names an existing consumer, which the server resets
		return []string{".CONSUMER.RESET." + o.Name + "." + o.Consumer.Name}
	case len(filters) == 1: // a request for a single filter may include the consumer's name and the filter
		return []string{create, create + ".*." + filters[0]}
	}
	return []string{create}
}

func (p *planner) sharesConsumer(from, to bus.AppAccount) bool {
	return slices.ContainsFunc(p.Shares, func(s bus.AppShare) bool { return s.Kind == bus.ShareConsumer && s.From == from && s.To == to })
}
