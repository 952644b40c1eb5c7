package ui

import (
	"context"
	"slices"
	"sync"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
)

const maxRememberedSends = 256

// sentMessage is the result of a publish.
type sentMessage struct {
	id  string
	Seq uint64 `json:"seq"` // 0: the room is not durable
}

// sentMessages remembers the latest messages that the pages have published, in case a page repeats one whose response
// was lost. A room recognizes a repeated ID only for two minutes, and only if it is durable. It is safe for concurrent
// use.
type sentMessages struct {
	mu     sync.Mutex
	latest []sentMessage
}

func (s *sentMessages) find(id string) (sentMessage, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if i := slices.IndexFunc(s.latest, func(m sentMessage) bool { return m.id == id }); i >= 0 && id != "" {
		return s.latest[i], true
	}
	return sentMessage{}, false
}

func (s *sentMessages) add(m sentMessage) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.latest = append(s.latest[max(0, len(s.latest)-maxRememberedSends+1):], m)
}

// publish publishes a message in a room, unless it has already published one with the same ID. It returns once the
// message is stored or, if the room isn't durable, once a server has received it. It retries until ctx is canceled.
func (s *server) publish(ctx context.Context, id bus.RoomID, m client.OutgoingMessage) (sentMessage, error) {
	if earlier, isRepeated := s.sent.find(m.ID); isRepeated {
		return earlier, nil
	}

	r, err := s.manager.awaitRoom(ctx, id)
	if err != nil {
		return sentMessage{}, err
	}
	seq, err := r.PublishAsync(ctx, m).Wait(ctx)
	if err != nil {
		return sentMessage{}, err
	}

	sent := sentMessage{m.ID, seq}
	s.sent.add(sent)
	return sent, nil
}
