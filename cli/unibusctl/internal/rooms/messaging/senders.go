package messaging

import (
	"cmp"
	"context"
	"maps"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/term"
)

// This file finds the handles of senders. Messages have only their keys.

// memberCache resolves sender keys to room members. It is not safe for concurrent use.
type memberCache struct {
	*Session
	room     *client.Room
	byKey    map[bus.UserKey]bus.MemberInfo // with former members
	loadedAt time.Time                      // when the whole list was last requested

	// A room's history can be full of former members, so lookups that probably find no present member are limited.
	rechecks lookupLimiter // of former members, who may have returned
	misses   lookupLimiter // of senders about whom the nodes have said nothing

	// expectsFewSenders makes the cache look up the first senders one by one. Otherwise one request to a fleet would make each
	// host load the list of all hosts.
	expectsFewSenders bool
	warned            map[bus.UserKey]bool // members that warnKeyReplaced has already reported
}

const (
	// memberRefreshInterval is the minimum time between two lookups of the same sender, and maxLookups the most that a
	// lookupLimiter allows in that time.
	memberRefreshInterval = time.Minute
	maxLookups            = 8

	// senderNameTimeout is how long a command waits for the handle of a sender while no node responds. That outlasts a failover.
	// The wait is limited, because a plain room's messages arrive without the API, and an alert among them must get through.
	senderNameTimeout = 30 * time.Second
)

// lookupLimiter maps senders to the time of their last lookup, so that one sender does not delay the lookup of another.
type lookupLimiter map[bus.UserKey]time.Time

// isOpen reports whether allow would allow a lookup.
func (l lookupLimiter) isOpen(k bus.UserKey, now time.Time, pause time.Duration) bool {
	maps.DeleteFunc(l, func(_ bus.UserKey, at time.Time) bool { return now.Sub(at) >= pause })
	_, asked := l[k]
	return !asked && len(l) < maxLookups
}

// allow reports whether the sender k may be looked up, and records the lookup.
func (l *lookupLimiter) allow(k bus.UserKey, now time.Time, pause time.Duration) bool {
	if !l.isOpen(k, now, pause) {
		return false
	}
	if *l == nil {
		*l = lookupLimiter{}
	}
	(*l)[k] = now
	return true
}

// lookupSender returns the present member with that key. The result is empty if there is none, or if the nodes do not say.
func (m *memberCache) lookupSender(ctx context.Context, k bus.UserKey) bus.MemberInfo {
	if k == bus.SystemKey() {
		return bus.MemberInfo{Handle: bus.SystemHandle}
	}
	switch who, known := m.byKey[k]; {
	case who.Status == bus.Present:
	case known && m.rechecks.allow(k, m.Now(), memberRefreshInterval):
		_ = m.load(ctx, client.MemberQuery{User: k.NKey()}) // after an error, the sender stays a former member
	case !known && m.misses.isOpen(k, m.Now(), memberRefreshInterval):
		_ = m.loadUnknown(ctx, k) // after an error, the caller shows the key
	}
	if who := m.byKey[k]; who.Status == bus.Present {
		return who
	}
	return bus.MemberInfo{}
}

// loadUnknown asks for a sender who is not in the cache. From time to time it asks for all members, because the hosts of a fleet
// arrive together.
func (m *memberCache) loadUnknown(ctx context.Context, k bus.UserKey) error {
	query := client.MemberQuery{User: k.NKey()}
	hasFewSenders := m.expectsFewSenders && len(m.byKey) < maxLookups/2
	if !hasFewSenders && m.Now().Sub(m.loadedAt) >= memberRefreshInterval/maxLookups {
		query.User = ""
		m.loadedAt = m.Now()
	}
	err := m.load(ctx, query)
	if _, found := m.byKey[k]; !found {
		m.misses.allow(k, m.Now(), memberRefreshInterval)
	}
	return err
}

func (m *memberCache) load(ctx context.Context, query client.MemberQuery) error {
	ctx, cancel := m.WithTimeout(ctx, term.ReadTimeout)
	defer cancel()
	query.All = true
	members, err := m.API.FindMembers(ctx, m.room.ID(), query)
	if err != nil {
		return err
	}
	if m.byKey == nil || query.User == "" {
		m.byKey = map[bus.UserKey]bus.MemberInfo{}
	}
	for _, member := range members {
		m.byKey[member.SignPub] = member
		m.warnKeyReplaced(member)
	}
	return nil
}

// findName returns the name of a present or former member, or "" if the nodes do not know k. It has no limit on lookups.
func (m *memberCache) findName(ctx context.Context, k bus.UserKey) (string, error) {
	if k == bus.SystemKey() {
		return string(bus.SystemHandle), nil
	}
	if _, known := m.byKey[k]; !known {
		if err := m.loadUnknown(ctx, k); err != nil {
			return "", err
		}
	}
	return m.byKey[k].DisplayName(), nil
}

// senderName returns the value of UNIBUS_SENDER. A command may base decisions on that name, so senderName waits for find, and
// warns if it must return the key instead.
func (s *Session) senderName(ctx context.Context, k bus.UserKey, find func(context.Context, bus.UserKey) (string, error)) string {
	ctx, cancel := context.WithTimeout(ctx, senderNameTimeout)
	defer cancel()
	name, err := find(ctx, k)
	for delay := 250 * time.Millisecond; bus.CodeOf(err) == bus.Unavailable && ctx.Err() == nil; delay = min(2*delay, 4*time.Second) {
		pause(ctx, delay)
		name, err = find(ctx, k)
	}
	if name == "" {
		s.WarnAlways("UNIBUS_SENDER is the key %s, because the sender's username couldn't be looked up: %v", k.NKey(),
			cmp.Or(err, error(bus.E(bus.NotFound, "the sender is no longer a member of the room"))))
	}
	return cmp.Or(name, k.NKey())
}
