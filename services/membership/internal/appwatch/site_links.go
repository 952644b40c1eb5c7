package appwatch

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/sys"
	"unibus.internal/internal/monitoring"
	"unibus.internal/internal/sites"
)

// This file reads which remote sites are linked to the node's own server.

// maxSiteText limits the server name and version, which a site chooses itself.
const maxSiteText = 64

// KnownSite is a site that may link, with what other parts of the service know about it.
type KnownSite struct {
	sites.Site
	LastSeen   time.Time
	IsFlapping bool
}

type siteKey struct {
	account bus.AppAccount
	name    bus.Handle
}

func (s KnownSite) key() siteKey { return siteKey{s.Account, s.Name} }

// siteLink is one leaf node connection.
type siteLink struct {
	NKey    string    `json:"authorized_user"`
	Server  string    `json:"name"` // the server_name at the site
	Version string    `json:"version"`
	Start   time.Time `json:"start"`
}

// siteReport is the part of a node's report about the sites of an account that allows leaf nodes.
type siteReport struct {
	Links []siteLink `json:"links"` // to this node
	// Checks repeats the newest check of every site, whichever node made it, so that the results outlive a rolling restart.
	Checks map[bus.Handle]*siteCheck `json:"checks,omitempty"`
}

// linkSource is a node's own nats-server.
type linkSource interface {
	// links returns an entry for each account that allows leaf nodes.
	links(ctx context.Context) (map[bus.AppAccount][]siteLink, error)
}

type monitorLinks struct {
	monitor *sys.Monitor
	server  string              // the ID of the server that known is from
	known   map[uint64]siteLink // by connection ID
}

func (m *monitorLinks) links(ctx context.Context) (map[bus.AppAccount][]siteLink, error) {
	varz, err := m.monitor.Varz(ctx)
	if err != nil {
		return nil, err
	}
	byAccount := map[bus.AppAccount][]siteLink{}
	for _, account := range sys.LeafAccountsIn(varz.Metadata) {
		byAccount[account] = nil
	}
	var leafz struct {
		Server string `json:"server_id"`
		Links  []struct {
			ID      uint64 `json:"id"`
			Account string `json:"account"`
		} `json:"leafs"`
	}
	if err := monitoring.Get(ctx, m.monitor, "/leafz", &leafz); err != nil {
		return nil, err
	}
	if leafz.Server != m.server {
		m.server = leafz.Server
		m.known = map[uint64]siteLink{}
	}
	isOpen := map[uint64]bool{}
	for _, l := range leafz.Links {
		isOpen[l.ID] = true
		account, _ := bus.AppAccountOf(l.Account)
		if _, isAllowed := byAccount[account]; !isAllowed {
			continue
		}
		if err := m.describe(ctx, l.ID); err != nil {
			return nil, err
		}
		if link, isKnown := m.known[l.ID]; isKnown {
			byAccount[account] = append(byAccount[account], link)
		}
	}
	maps.DeleteFunc(m.known, func(id uint64, _ siteLink) bool { return !isOpen[id] })
	return byAccount, nil
}

// describe asks for the details of a new link. They never change, so each link costs one request.
func (m *monitorLinks) describe(ctx context.Context, id uint64) error {
	if _, isKnown := m.known[id]; isKnown {
		return nil
	}
	var connz struct {
		Connections []siteLink `json:"connections"`
	}
	if err := monitoring.Get(ctx, m.monitor, fmt.Sprintf("/connz?auth=true&cid=%d", id), &connz); err != nil {
		return err
	}
	for _, link := range connz.Connections { // there is none if the link has just closed
		link.Server = bus.Truncate(link.Server, maxSiteText)
		link.Version = bus.Truncate(link.Version, maxSiteText)
		m.known[id] = link
	}
	return nil
}

// addSites adds this node's links and all checks to its report. A cluster without sites makes no request.
func (w *Watcher) addSites(ctx context.Context, r report) {
	known := w.cfg.Sites()
	var links map[bus.AppAccount][]siteLink
	if len(known) > 0 {
		links, _ = w.links.links(ctx) // without them, the rest of the report is still valid, and unlinked sites count as unknown
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.knownSites = known
	maps.DeleteFunc(w.siteChecks, func(key siteKey, _ *siteCheck) bool {
		return !slices.ContainsFunc(known, func(s KnownSite) bool { return s.key() == key })
	})
	for name, account := range r.Accounts {
		if _, isAllowed := links[name]; isAllowed {
			account.Sites = &siteReport{Links: links[name], Checks: map[bus.Handle]*siteCheck{}}
			r.Accounts[name] = account
		}
	}
	for key, check := range w.siteChecks {
		if reported := r.Accounts[key.account].Sites; reported != nil {
			reported.Checks[key.name] = check
		}
	}
}

// keepNewerCheck needs w.mu.
func (w *Watcher) keepNewerCheck(key siteKey, check *siteCheck) {
	if have := w.siteChecks[key]; check != nil && (have == nil || check.Round > have.Round) {
		w.siteChecks[key] = check
		w.merged = nil
	}
}
