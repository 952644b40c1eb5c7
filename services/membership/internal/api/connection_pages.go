package api

import (
	"slices"
	"sort"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/change"
)

const (
	// pagedListTTL is how long a list of connections serves its later pages.
	pagedListTTL = 5 * time.Second
	// maxPagedLists bounds the memory. A list takes about 5 MB for 10,000 connections.
	maxPagedLists = 8
)

// connectionPages splits lists of NATS connections into pages. Fetching a list makes the servers scan all their
// connections, so only the first page fetches one, and later pages reuse it. The zero value is ready to use, and it is
// safe for concurrent use.
type connectionPages struct {
	mu    sync.Mutex
	lists map[pagedListKey]*pagedList
}

// pageReader is the caller for whom a list was built. A change of their scope must not leave them the earlier list.
type pageReader struct {
	key   bus.UserKey
	scope string
}

type pagedListKey struct {
	caller pageReader
	query  bus.ConnectionQuery
}

type pagedList struct {
	bus.ConnectionList
	expiry *time.Timer
}

// read returns one page of NATS connections for an already authorized caller. For a first page, it calls fetch to get
// the whole list from the servers, and caches that list. Later pages come from the cache, unless the list has expired.
func (p *connectionPages) read(
	caller pageReader, in *connectionQuery, fetch func(bus.ConnectionQuery) (bus.ConnectionList, error),
) (list bus.ConnectionList, err error) {
	key := pagedListKey{caller, bus.ConnectionQuery{
		User: string(in.User), Room: in.Room, Server: string(in.Server), Account: in.Account, Subject: in.Subject,
	}}

	isAfterCursor := func(bus.ConnectionInfo) bool { return true }
	isCached := false
	if in.After != "" {
		if isAfterCursor, err = change.ParseConnectionCursor(in.After); err != nil {
			return list, invalidf("invalid `after` parameter: use the `next` value from the previous page of this list")
		}
		list, isCached = p.find(key)
	}

	if !isCached {
		if list, err = fetch(key.query); err != nil {
			return list, err
		}
		p.replace(key, list, in.Limit)
	}

	all := list.Connections
	page := all[sort.Search(len(all), func(i int) bool { return isAfterCursor(all[i]) }):]
	if len(page) > in.Limit {
		page = page[:in.Limit]
		list.Next = change.ConnectionCursor(page[in.Limit-1])
	}
	list.Connections = slices.Clone(page)
	return list, nil
}

func (p *connectionPages) find(key pagedListKey) (list bus.ConnectionList, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if cached := p.lists[key]; cached != nil {
		return cached.ConnectionList, true
	}
	return list, false
}

// replace drops the list that is cached under key. It then caches the new list for pagedListTTL, unless the list fits
// on one page or the cache is full.
func (p *connectionPages) replace(key pagedListKey, list bus.ConnectionList, pageSize int) {
	p.mu.Lock()
	defer p.mu.Unlock()

	if previous := p.lists[key]; previous != nil {
		previous.expiry.Stop()
		delete(p.lists, key)
	}

	if len(list.Connections) <= pageSize || len(p.lists) == maxPagedLists {
		return
	}

	if p.lists == nil {
		p.lists = map[pagedListKey]*pagedList{}
	}

	// On expiry, replacing the list with an empty one removes it.
	p.lists[key] = &pagedList{list, time.AfterFunc(pagedListTTL, func() { p.replace(key, bus.ConnectionList{}, 0) })}
}
