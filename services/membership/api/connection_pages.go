package api

import (
	"slices"
	"sort"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/change"
)

const (
	// pagedListTTL is how long a list of connections serves its later pages.
	pagedListTTL = 5 * time.Second
	// maxPagedLists bounds the memory. A list takes about 5 MB for 10,000 connections.
	maxPagedLists = 8
)

// connectionPages cuts lists of connections into pages. Each list makes the servers go through all their connections, so a
// first page gets a new list, and the later ones reuse it. The zero value is ready to use, and it is safe for concurrent use.
type connectionPages struct {
	mu    sync.Mutex
	lists map[pagedListKey]*pagedList
}

type pagedListKey struct {
	caller bus.UserKey
	query  bus.ConnectionQuery
}

type pagedList struct {
	bus.ConnectionList
	expiry *time.Timer
}

// read returns the page that an authorized caller requests. fetch asks the servers for the whole list.
func (p *connectionPages) read(
	caller bus.UserKey, in *connectionQuery, fetch func(bus.ConnectionQuery) (bus.ConnectionList, error),
) (list bus.ConnectionList, err error) {
	key := pagedListKey{caller, bus.ConnectionQuery{
		User: string(in.User), Room: in.Room, Server: string(in.Server), Account: in.Account, Subject: in.Subject,
	}}
	isAfter := func(bus.ConnectionInfo) bool { return true }
	isKept := false
	if in.After != "" {
		if isAfter, err = change.ParseConnectionCursor(in.After); err != nil {
			return list, invalidf("invalid `after` parameter: use the `next` value from the previous page of this list")
		}
		list, isKept = p.find(key)
	}
	if !isKept {
		if list, err = fetch(key.query); err != nil {
			return list, err
		}
		p.replace(key, list, in.Limit)
	}
	all := list.Connections
	page := all[sort.Search(len(all), func(i int) bool { return isAfter(all[i]) }):]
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
	if kept := p.lists[key]; kept != nil {
		return kept.ConnectionList, true
	}
	return list, false
}

// replace forgets the former list of key, and keeps the new one if it has several pages.
func (p *connectionPages) replace(key pagedListKey, list bus.ConnectionList, pageSize int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if former := p.lists[key]; former != nil {
		former.expiry.Stop()
		delete(p.lists, key)
	}
	if len(list.Connections) <= pageSize || len(p.lists) == maxPagedLists {
		return
	}
	if p.lists == nil {
		p.lists = map[pagedListKey]*pagedList{}
	}
	p.lists[key] = &pagedList{list, time.AfterFunc(pagedListTTL, func() { p.replace(key, bus.ConnectionList{}, 0) })}
}
