package ui

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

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

// searchRequest selects messages. Empty fields match all.
type searchRequest struct {
	Text  string     `json:"text"`
	User  string     `json:"user"` // the sender
	Room  bus.RoomID `json:"room"`
	Since *time.Time `json:"since"`
	Until *time.Time `json:"until"`
}

// search returns the newest messages that match the request, from one room or all of the user's rooms. It scans the
// stored messages locally, because the servers have no index and can't read encrypted rooms. Nothing is cached.
func (s *server) search(ctx context.Context, in searchRequest) (searchResult, error) {
	ctx, cancel := context.WithTimeout(ctx, searchTimeout)
	defer cancel()

	filter := messaging.Filter{Words: in.Text, Sender: in.User}
	if in.Until != nil {
		filter.Until = *in.Until
	}
	if in.Since != nil {
		filter.Since = *in.Since
	}

	s.manager.mu.Lock()
	me := s.manager.me
	s.manager.mu.Unlock()
	if me == nil {
		return searchResult{}, bus.E(bus.Unavailable, "your room list hasn't loaded yet")
	}

	result := searchResult{Hits: []searchHit{}, IncompleteRooms: []bus.RoomID{}}
	var mu sync.Mutex
	var wg errgroup.Group
	wg.SetLimit(maxParallelRooms)
	for _, g := range me.Rooms {
		if in.Room != "" && in.Room != g.Room {
			continue
		}
		wg.Go(func() error {
			hits, err := s.searchRoom(ctx, g.Room, filter)
			mu.Lock()
			defer mu.Unlock()
			result.Hits = append(result.Hits, hits...)
			if err != nil {
				result.IncompleteRooms = append(result.IncompleteRooms, g.Room)
			}
			return nil
		})
	}
	_ = wg.Wait() // the failures are in IncompleteRooms

	slices.Sort(result.IncompleteRooms)
	slices.SortFunc(result.Hits, func(a, b searchHit) int { return cmp.Or(b.At.Compare(a.At), cmp.Compare(b.Seq, a.Seq)) })
	result.More = len(result.Hits) > maxSearchHits
	if result.More {
		result.Hits = result.Hits[:maxSearchHits]
	}
	return result, nil
}

// searchRoom returns the newest stored messages in one room that match filter. It returns up to one more than
// maxSearchHits, so that the caller can tell whether there are more. On error, it also returns what it has found so
// far.
func (s *server) searchRoom(ctx context.Context, id bus.RoomID, filter messaging.Filter) ([]searchHit, error) {
	r, err := s.manager.awaitRoom(ctx, id) // wait, or a search right after startup would find nothing
	if err != nil || !r.Durable() {
		return nil, err
	}

	// memberOf looks up a sender's membership, after making sure that it is cached.
	memberOf := func(k bus.UserKey) bus.MemberInfo {
		s.manager.resolveSender(ctx, r, k)
		s.manager.mu.Lock()
		defer s.manager.mu.Unlock()
		return r.members[k]
	}
	session := &messaging.Session{Console: s.console}
	matches, err := session.FindNewest(ctx, r.Room, filter, func(m client.Message) bool { return filter.Matches(m, memberOf(m.Sender)) },
		maxSearchHits+1)

	messages := make([]message, 0, len(matches))
	for _, m := range matches {
		messages = append(messages, s.manager.convertMessage(m))
	}
	s.manager.setSenderNames(ctx, r, messages)

	hits := make([]searchHit, 0, len(messages))
	for _, m := range messages {
		hits = append(hits, searchHit{r.ID(), m})
	}
	return hits, err
}
