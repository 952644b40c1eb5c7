package messaging

import (
	"cmp"
	"context"
	"maps"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/internal/tick"
)

// This file finds the usernames of senders, because messages carry only their keys.

// memberCache resolves sender keys to room members. It is not safe for concurrent use.
type memberCache struct {
	*Session
	room     *client.Room
	byKey    map[bus.UserKey]bus.MemberInfo // includes former members
	loadedAt time.Time                      // when the whole list was last requested

	// A room's history can be full of former members, so lookups that probably find no present member are limited.
	formerMemberLookups lookupLimiter // former members are looked up again, because they may have returned
	failedLookups       lookupLimiter // senders that the last lookup didn't find

	// expectsFewSenders makes the cache look up the first senders one by one. Otherwise one request to a fleet would make each
	// host load the list of all hosts.
	expectsFewSenders bool
	warned            map[bus.UserKey]bool // members that warnKeyReplaced has already reported
}

const (
	// memberRefreshInterval is the minimum time between two lookups of the same sender. maxLookups is the number of
	// lookups that a lookupLimiter allows in that time.
	memberRefreshInterval = time.Minute
	maxLookups            = 8

	// senderNameTimeout is how long a command waits for the handle of a sender while no node responds. That outlasts a failover.
	// The wait is limited, because a plain room's messages arrive without the API, and an alert among them must get through.
	senderNameTimeout = 30 * time.Second
)

// lookupLimiter maps senders to the time of their last lookup, so that one sender does not delay the lookup of another.
type lookupLimiter map[bus.UserKey]time.Time

// wouldAllow reports whether key may be looked up, without recording a lookup. It forgets lookups older than interval.
func (l lookupLimiter) wouldAllow(key bus.UserKey, now time.Time, interval time.Duration) bool {
	maps.DeleteFunc(l, func(_ bus.UserKey, at time.Time) bool { return now.Sub(at) >= interval })
	_, isRecent := l[key]
	return !isRecent && len(l) < maxLookups
}

// allow reports whether the sender with this key may be looked up, and if so records the lookup.
func (l *lookupLimiter) allow(key bus.UserKey, now time.Time, interval time.Duration) bool {
	if !l.wouldAllow(key, now, interval) {
		return false
	}
	if *l == nil {
		*l = lookupLimiter{}
	}
	(*l)[key] = now
	return true
}

// lookupSender returns the current room member with this key, asking the cluster if necessary and if the rate limits
// allow. The result is empty if the sender is not a current member, or couldn't be looked up.
func (m *memberCache) lookupSender(ctx context.Context, key bus.UserKey) bus.MemberInfo {
	if key == bus.SystemKey() {
		return bus.MemberInfo{Handle: bus.SystemHandle}
	}

	switch member, known := m.byKey[key]; {
	case member.Status == bus.Present: // cached, so no lookup is needed
	case known && m.formerMemberLookups.allow(key, m.Now(), memberRefreshInterval):
		_ = m.load(ctx, client.MemberQuery{User: key.NKey()}) // a former member may have returned; on error, keep the cached status
	case !known && m.failedLookups.wouldAllow(key, m.Now(), memberRefreshInterval):
		_ = m.loadUnknown(ctx, key) // after an error, the caller shows the key
	}

	if member := m.byKey[key]; member.Status == bus.Present {
		return member
	}
	return bus.MemberInfo{}
}

// loadUnknown fetches the member with this key, a sender who is not in the cache. It asks either for that one member,
// or for the room's whole member list. If the sender still isn't found, that counts against the rate limit for failed
// lookups.
func (m *memberCache) loadUnknown(ctx context.Context, key bus.UserKey) error {
	query := client.MemberQuery{User: key.NKey()}

	// The whole list is usually better, because many hosts of a fleet tend to appear together. Ask for it unless:
	//   - The cache expects few senders, and has fewer than 4 so far (maxLookups/2). Otherwise one request to a fleet
	//     would make every host load the list of all hosts.
	//   - The list was requested within the last 7.5 s. That is the spacing of maxLookups lookups per
	//     memberRefreshInterval.
	prefersSingleLookups := m.expectsFewSenders && len(m.byKey) < maxLookups/2
	if !prefersSingleLookups && m.Now().Sub(m.loadedAt) >= memberRefreshInterval/maxLookups {
		query.User = "" // all members
		m.loadedAt = m.Now()
	}

	err := m.load(ctx, query)
	if _, found := m.byKey[key]; !found {
		m.failedLookups.allow(key, m.Now(), memberRefreshInterval) // called only to record the failure
	}
	return err
}

// load adds the current and former members that match query to the cache. A query for all users replaces the cache's
// contents.
func (m *memberCache) load(ctx context.Context, query client.MemberQuery) error {
	ctx, cancel := m.WithTimeout(ctx, dialog.ReadTimeout)
	defer cancel()

	query.All = true // include former members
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

// findName returns the name of the current or former member with this key, or "" if the cluster doesn't know the key.
// Unlike lookupSender, it is not rate limited.
func (m *memberCache) findName(ctx context.Context, key bus.UserKey) (string, error) {
	if key == bus.SystemKey() {
		return string(bus.SystemHandle), nil
	}
	if _, known := m.byKey[key]; !known {
		if err := m.loadUnknown(ctx, key); err != nil {
			return "", err
		}
	}
	return m.byKey[key].DisplayName(), nil
}

// senderName returns the sender's name for a command's UNIBUS_SENDER variable. A command may base decisions on that
// name, so senderName retries findName for up to senderNameTimeout while the cluster is unavailable. If it finds no
// name, it warns and returns the sender's nkey.
func (s *Session) senderName(ctx context.Context, key bus.UserKey, findName func(context.Context, bus.UserKey) (string, error)) string {
	ctx, cancel := context.WithTimeout(ctx, senderNameTimeout)
	defer cancel()

	name, err := findName(ctx, key)
	for delay := 250 * time.Millisecond; bus.CodeOf(err) == bus.Unavailable && ctx.Err() == nil; delay = min(2*delay, 4*time.Second) {
		_ = tick.Pause(ctx, delay)
		name, err = findName(ctx, key)
	}

	if name == "" {
		s.WarnAlways("UNIBUS_SENDER is the key %s, because the sender's username couldn't be looked up: %v", key.NKey(),
			cmp.Or(err, error(bus.E(bus.NotFound, "the sender is no longer a member of the room"))))
	}
	return cmp.Or(name, key.NKey())
}
