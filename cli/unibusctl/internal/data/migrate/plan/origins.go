package plan

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/data/migrate/oldcluster"
	"unibus.internal/internal/jsapi"
	"unibus.internal/internal/wildcard"
)

// planOrigins shares a consumer for each mirror or source of a stream in another account. The copy creates that consumer.
func (p *planner) planOrigins(a *Account) {
	for _, s := range a.streams {
		for _, o := range append([]*jsapi.Origin{s.Config.Mirror}, s.Config.Sources...) {
			if o == nil || o.External == nil {
				continue
			}
			f := Finding{Kind: Change, Who: []string{a.nameStream(s)}}
			if share, err := p.shareOfOrigin(a, s, *o); err != nil {
				f.Kind = CannotMove
				f.What = fmt.Sprintf("A mirror or source of a stream in another account or domain gets no new messages: %v.", err)
				f.Instead = "Keep the old cluster for it, or run a relay that is a client of both."
			} else {
				p.Shares = append(p.Shares, share)
				f.What = fmt.Sprintf("A mirror or source of a stream in %s goes on through a shared consumer, and so gets other settings.", share.From)
				f.Instead = fmt.Sprintf("Copy %s before %s. A program that creates or updates the stream must keep the new settings.", share.From, a.Name)
			}
			p.addFinding(f)
		}
	}
}

func (p *planner) shareOfOrigin(a *Account, s oldcluster.Stream, o jsapi.Origin) (bus.AppShare, error) {
	exporter := p.findExporter(a, o)
	if exporter == nil {
		return bus.AppShare{}, errors.New("no import leads to its origin in an account that moves")
	}
	isOrigin := func(other oldcluster.Stream) bool { return other.Config.Name == o.Name }
	if exporter.Usage != nil && !slices.ContainsFunc(exporter.streams, isOrigin) {
		return bus.AppShare{}, fmt.Errorf("%s has no stream %s", exporter.OldName, o.Name)
	}
	share := bus.AppShare{
		From: exporter.Name, To: a.Name, Kind: bus.ShareConsumer,
		Stream: o.Name, Consumer: oldcluster.SharedConsumer(a.Name, s.Config.Name, o),
	}
	return share, share.ValidateAmong(p.Shares, p.accountNames())
}

// findExporter returns the account that lets a read an origin today, or nil. Any program can name any origin in a stream's settings,
// so the very request with which the server begins to read must pass an import and its export.
func (p *planner) findExporter(a *Account, o jsapi.Origin) *Account {
	for _, i := range a.old.Imports {
		exporter := p.account(i.From)
		if exporter == nil || !i.IsService {
			continue
		}
		if _, isOffered := findExport(exporter.old, a.old, i); !isOffered {
			continue
		}
		for _, request := range requestsToRead(o) {
			isImported := wildcard.Covers(withWildcards(i.As), strings.TrimSuffix(o.External.APIPrefix, ".")+request)
			if isImported && wildcard.Covers(i.Subject, "$JS.API"+request) {
				return exporter
			}
		}
	}
	return nil
}

// requestsToRead returns the subjects, after the API prefix, of which a server needs one to read an origin.
func requestsToRead(o jsapi.Origin) []string {
	create := ".CONSUMER.CREATE." + o.Name
	switch filters := oldcluster.FiltersOf(o); {
	case o.Consumer != nil:
		return []string{".CONSUMER.RESET." + o.Name + "." + o.Consumer.Name}
	case len(filters) == 1:
		return []string{create, create + ".*." + filters[0]}
	}
	return []string{create}
}

func (p *planner) sharesConsumer(from, to bus.AppAccount) bool {
	return slices.ContainsFunc(p.Shares, func(s bus.AppShare) bool { return s.Kind == bus.ShareConsumer && s.From == from && s.To == to })
}
