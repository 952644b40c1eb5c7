package ui

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/messaging"
)

const (
	mostFound    = 100 // messages of one search, from all rooms
	searchWithin = 30 * time.Second
)

// found is the result of a search, the newest first.
type found struct {
	Hits  []hit        `json:"hits"`
	More  bool         `json:"more"`  // there may be older ones
	Wrong []bus.RoomID `json:"wrong"` // rooms that could not be read to the end
}

type hit struct {
	Room bus.RoomID `json:"room"`
	message
}

// search scans the stored messages of the user's rooms locally, because the servers have no index and cannot
// read encrypted rooms. Nothing is cached.
func (s *server) search(ctx context.Context, in request) (found, error) {
	ctx, cancel := context.WithTimeout(ctx, searchWithin)
	defer cancel()
	want := messaging.Filter{Words: in.Text, Sender: in.User}
	if in.Until != nil {
		want.Until = *in.Until
	}
	if in.Since != nil {
		want.Since = *in.Since
	}
	s.talk.mu.Lock()
	me := s.talk.me
	s.talk.mu.Unlock()
	if me == nil {
		return found{}, bus.E(bus.Unavailable, "your rooms are not known yet")
	}
	out := found{Hits: []hit{}, Wrong: []bus.RoomID{}}
	var mu sync.Mutex
	var all sync.WaitGroup
	free := make(chan struct{}, mostHear)
	for _, g := range me.Rooms {
		if in.Room != "" && in.Room != g.Room {
			continue
		}
		free <- struct{}{}
		all.Go(func() {
			defer func() { <-free }()
			hits, err := s.searchRoom(ctx, g.Room, want)
			mu.Lock()
			defer mu.Unlock()
			out.Hits = append(out.Hits, hits...)
			if err != nil {
				out.Wrong = append(out.Wrong, g.Room)
			}
		})
	}
	all.Wait()
	slices.Sort(out.Wrong)
	slices.SortFunc(out.Hits, func(a, b hit) int { return cmp.Or(b.At.Compare(a.At), cmp.Compare(b.Seq, a.Seq)) })
	if out.More = len(out.Hits) > mostFound; out.More {
		out.Hits = out.Hits[:mostFound]
	}
	return out, nil
}

func (s *server) searchRoom(ctx context.Context, id bus.RoomID, want messaging.Filter) ([]hit, error) {
	r, err := s.talk.await(ctx, id) // wait, or a search right after startup would find nothing
	if err != nil || !r.Durable() {
		return nil, err
	}
	who := func(k bus.UserKey) bus.MemberInfo {
		s.talk.know(ctx, r, k)
		s.talk.mu.Lock()
		defer s.talk.mu.Unlock()
		return r.people[k]
	}
	t := &messaging.Session{Console: s.console}
	all, err := t.FindNewest(ctx, r.Room, want, func(m client.Message) bool { return want.Matches(m, who(m.Sender)) }, mostFound+1)
	page := make([]message, 0, len(all))
	for _, m := range all {
		page = append(page, s.talk.shown(m))
	}
	s.talk.name(ctx, r, page)
	hits := make([]hit, 0, len(page))
	for _, m := range page {
		hits = append(hits, hit{r.ID(), m})
	}
	return hits, err
}
