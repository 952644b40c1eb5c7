package ui

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/rooms/messaging"
)

const (
	maxSearchHits = 100 // messages of one search, from all rooms
	searchTimeout = 30 * time.Second
)

// searchResult holds the messages found by a search, newest first.
type searchResult struct {
	Hits            []searchHit  `json:"hits"`
	More            bool         `json:"more"`  // there may be older ones
	IncompleteRooms []bus.RoomID `json:"wrong"` // rooms that could not be read to the end
}

type searchHit struct {
	Room bus.RoomID `json:"room"`
	message
}

// search scans the stored messages of the user's rooms locally, because the servers have no index and cannot
// read encrypted rooms. Nothing is cached.
func (s *server) search(ctx context.Context, in actionRequest) (searchResult, error) {
	ctx, cancel := context.WithTimeout(ctx, searchTimeout)
	defer cancel()
	want := messaging.Filter{Words: in.Text, Sender: in.User}
	if in.Until != nil {
		want.Until = *in.Until
	}
	if in.Since != nil {
		want.Since = *in.Since
	}
	s.manager.mu.Lock()
	me := s.manager.me
	s.manager.mu.Unlock()
	if me == nil {
		return searchResult{}, bus.E(bus.Unavailable, "your room list hasn't loaded yet")
	}
	out := searchResult{Hits: []searchHit{}, IncompleteRooms: []bus.RoomID{}}
	var mu sync.Mutex
	var all sync.WaitGroup
	semaphore := make(chan struct{}, maxParallelRooms)
	for _, g := range me.Rooms {
		if in.Room != "" && in.Room != g.Room {
			continue
		}
		semaphore <- struct{}{}
		all.Go(func() {
			defer func() { <-semaphore }()
			hits, err := s.searchRoom(ctx, g.Room, want)
			mu.Lock()
			defer mu.Unlock()
			out.Hits = append(out.Hits, hits...)
			if err != nil {
				out.IncompleteRooms = append(out.IncompleteRooms, g.Room)
			}
		})
	}
	all.Wait()
	slices.Sort(out.IncompleteRooms)
	slices.SortFunc(out.Hits, func(a, b searchHit) int { return cmp.Or(b.At.Compare(a.At), cmp.Compare(b.Seq, a.Seq)) })
	out.More = len(out.Hits) > maxSearchHits
	if out.More {
		out.Hits = out.Hits[:maxSearchHits]
	}
	return out, nil
}

func (s *server) searchRoom(ctx context.Context, id bus.RoomID, want messaging.Filter) ([]searchHit, error) {
	r, err := s.manager.awaitRoom(ctx, id) // wait, or a search right after startup would find nothing
	if err != nil || !r.Durable() {
		return nil, err
	}
	memberOf := func(k bus.UserKey) bus.MemberInfo {
		s.manager.resolveSender(ctx, r, k)
		s.manager.mu.Lock()
		defer s.manager.mu.Unlock()
		return r.members[k]
	}
	session := &messaging.Session{Console: s.console}
	all, err := session.FindNewest(ctx, r.Room, want, func(m client.Message) bool { return want.Matches(m, memberOf(m.Sender)) },
		maxSearchHits+1)
	page := make([]message, 0, len(all))
	for _, m := range all {
		page = append(page, s.manager.convertMessage(m))
	}
	s.manager.setSenderNames(ctx, r, page)
	hits := make([]searchHit, 0, len(page))
	for _, m := range page {
		hits = append(hits, searchHit{r.ID(), m})
	}
	return hits, err
}
