package appwatch

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/account/sites"
	"unibus.internal/internal/natsd/sys"
)

// This file reads which remote sites are linked to the node's own server.

// maxSiteText limits the server name and version, which a site chooses itself.
const maxSiteText = 64

// KnownSite is a remote site that is allowed to connect, with what other parts of the service know about it.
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

// linkSource lists the leaf node connections of the local nats-server.
type linkSource interface {
	// links returns an entry for each account that allows leaf nodes.
	links(ctx context.Context) (map[bus.AppAccount][]siteLink, error)
}

type monitorLinks struct {
	monitor  *sys.Monitor
	serverID string              // the server that the cache was filled from
	cache    map[uint64]siteLink // by connection ID
}

// links returns the local server's leaf node connections, with an entry for each account that allows leaf nodes. The
// details of each connection are cached until it closes.
func (m *monitorLinks) links(ctx context.Context) (map[bus.AppAccount][]siteLink, error) {
	varz, err := m.monitor.Varz(ctx)
	if err != nil {
		return nil, err
	}

	byAccount := map[bus.AppAccount][]siteLink{}
	for _, account := range sys.LeafAccountsIn(varz.Metadata) {
		byAccount[account] = nil
	}

	leafz, err := m.monitor.Leafz(ctx)
	if err != nil {
		return nil, err
	}

	// Connection IDs are valid for only one run of the server.
	if leafz.ServerID != m.serverID {
		m.serverID = leafz.ServerID
		m.cache = map[uint64]siteLink{}
	}

	isOpen := map[uint64]bool{}
	for _, leaf := range leafz.Links {
		isOpen[leaf.ID] = true
		account, _ := bus.AppAccountOf(leaf.Account)
		if _, isAllowed := byAccount[account]; !isAllowed {
			continue
		}
		if err := m.cacheLink(ctx, leaf.ID); err != nil {
			return nil, err
		}
		if link, isKnown := m.cache[leaf.ID]; isKnown {
			byAccount[account] = append(byAccount[account], link)
		}
	}

	maps.DeleteFunc(m.cache, func(id uint64, _ siteLink) bool { return !isOpen[id] })
	return byAccount, nil
}

// cacheLink fetches the details of the leaf node connection with this ID, unless they are already cached. They never
// change, so each connection costs one request.
func (m *monitorLinks) cacheLink(ctx context.Context, id uint64) error {
	if _, isKnown := m.cache[id]; isKnown {
		return nil
	}

	var connz struct {
		Connections []siteLink `json:"connections"`
	}
	if err := m.monitor.Read(ctx, fmt.Sprintf("/connz?auth=true&cid=%d", id), &connz); err != nil {
		return err
	}
	for _, link := range connz.Connections { // there is none if the link has just closed
		link.Server = bus.Truncate(link.Server, maxSiteText)
		link.Version = bus.Truncate(link.Version, maxSiteText)
		m.cache[id] = link
	}
	return nil
}

// addSites adds the local leaf node connections, and the newest health check of every remote site (a leaf node that is
// allowed to connect), to this node's report. It also refreshes w.knownSites, and forgets the checks of sites that were
// removed. In a cluster without sites, it makes no request.
func (w *Watcher) addSites(ctx context.Context, r report) {
	known := w.cfg.Sites()
	var links map[bus.AppAccount][]siteLink
	if len(known) > 0 {
		// On error, the rest of the report is still valid, and sites without a link are shown as unknown.
		links, _ = w.links.links(ctx)
	}

	w.mu.Lock()
	defer w.mu.Unlock()
	w.knownSites = known
	maps.DeleteFunc(w.siteChecks, func(key siteKey, _ *siteCheck) bool {
		return !slices.ContainsFunc(known, func(s KnownSite) bool { return s.key() == key })
	})

	// links has an entry, possibly empty, for each account that allows leaf nodes.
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

// keepNewerCheckLocked stores check if it is newer than the site's stored check. The caller must hold w.mu.
func (w *Watcher) keepNewerCheckLocked(key siteKey, check *siteCheck) {
	if stored := w.siteChecks[key]; check != nil && (stored == nil || check.Round > stored.Round) {
		w.siteChecks[key] = check
		w.merged = nil
	}
}
