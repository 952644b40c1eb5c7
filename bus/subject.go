package bus

import (
	"strings"
	"sync"

	"unibus.internal/bus/wire/wildcard"
)

// ParseRoomSubject splits a room.*, store.* or feed.* subject into its room, sender and topic. The sender is trustworthy
// only if nobody else could have published on that subject.
func ParseRoomSubject(s string) (room RoomID, user UserKey, topic string, err error) {
	return new(Senders).ParseRoomSubject(s)
}

// Senders caches the sender keys parsed from message subjects. Parsing checks that a key is a valid, canonically encoded
// curve point. That costs more than the rest of the work for a message, and the result never changes. The zero value is
// ready to use. Senders is safe for concurrent use.
type Senders struct {
	mu    sync.Mutex
	cache map[string]UserKey
}

// maxCachedSenders is the largest size of the cache. Otherwise an attacker who invents keys
// could fill the memory.
const maxCachedSenders = 4096

// Key parses the sender token of a subject into a user key, using the cache. It accepts only the nkey encoding, so each
// sender has exactly one token.
func (s *Senders) Key(token string) (UserKey, error) {
	s.mu.Lock()
	key, ok := s.cache[token]
	s.mu.Unlock()
	if ok {
		return key, nil
	}

	key, err := ParseUserKey(token)
	if err != nil {
		return UserKey{}, err
	}
	if key.NKey() != token {
		return UserKey{}, E(Invalid, "sender %s is not an nkey", QuoteInput(token))
	}

	// When the cache is full, start again with an empty one.
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.cache == nil || len(s.cache) == maxCachedSenders {
		s.cache = map[string]UserKey{}
	}
	s.cache[strings.Clone(token)] = key // cloned, because a substring would keep the whole subject in memory
	return key, nil
}

// ParseRoomSubject splits a subject of the form PREFIX.ROOM.SENDER.TOPIC, where the prefix is room, store or feed, and
// validates the last three parts. It is like the function [ParseRoomSubject], but caches the sender's key.
func (s *Senders) ParseRoomSubject(subject string) (room RoomID, user UserKey, topic string, err error) {
	tokens := strings.SplitN(subject, ".", 4)
	if len(tokens) != 4 {
		return "", UserKey{}, "", E(Invalid, "%s is not a subject of a room", QuoteInput(subject))
	}

	if room, err = ParseRoomID(tokens[1]); err != nil {
		return "", UserKey{}, "", err
	}
	if user, err = s.Key(tokens[2]); err != nil {
		return "", UserKey{}, "", err
	}
	topic, err = ParseTopic(tokens[3])
	return room, user, topic, err
}

// ParseTopic accepts a valid topic of a message: 1 to 16 tokens of 1 to 64 characters
// a-z A-Z 0-9 _ - each.
func ParseTopic(s string) (string, error) {
	tokens := 0
	for token := range strings.SplitSeq(s, ".") {
		tokens++
		if tokens > wildcard.MaxTopicTokens || !wildcard.IsTopicToken(token) {
			return "", E(Invalid, "topic %s is refused: a topic is 1 to 16 tokens of a-z A-Z 0-9 _ - joined by dots",
				QuoteInput(s))
		}
	}
	return s, nil
}
