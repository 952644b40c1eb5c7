package access

import (
	"fmt"
	"slices"
	"time"

	"unibus.internal/bus"
)

// This file decides which security notices the nodes post to rooms: events that no command has reported, or has
// reported only to its caller.

// Announcement is a notice that the nodes post to a room. It is derived from the records, so any node can work out
// which notices are due.
type Announcement struct {
	Room  bus.RoomID
	Topic string // identifies the event, so that it is posted only once
	Text  string
	At    time.Time // when it happened
}

// Announcements returns the notices for events after since. Encrypted rooms are left out: their members do not trust
// the nodes, and clients would report a message that they cannot decrypt. So are state rooms, which would keep each notice
// permanently.
func Announcements(s State, since time.Time) []Announcement {
	out := append(knownSecretNotices(s, since), keyReplacedNotices(s, since)...)
	return slices.DeleteFunc(out, func(a Announcement) bool { return !AcceptsAnnouncements(s, a.Room) })
}

// AcceptsAnnouncements reports whether the nodes may post notices to a room.
func AcceptsAnnouncements(s State, id bus.RoomID) bool {
	room, _, ok := s.Room(id)
	return ok && room.Status == bus.RoomActive && !room.Encrypted && !room.Retention.State
}

// knownSecretNotices returns a notice for each webhook whose valid secret was seen by a user who lost access after since. Such
// hooks are not revoked automatically, because that could lose an alert.
func knownSecretNotices(s State, since time.Time) (out []Announcement) {
	hooks, _ := s.Hooks(bus.HookQuery{}) // only an unknown user causes an error
	for _, h := range hooks {
		if h.Reads {
			continue // a read token is invalidated with its user
		}
		notified := map[bus.UserKey]bool{}
		for _, secret := range h.Secrets {
			k, err := bus.ParseUserKey(secret.SeenBy)
			if err != nil {
				continue
			}
			u := s.Person(k).User
			end := accessEndTime(u)
			if notified[u.Key] || end == nil || s.Now.Before(*end) || !end.After(since) {
				continue
			}
			notified[u.Key] = true
			out = append(out, Announcement{
				h.Room, fmt.Sprintf("unibus.hook-known.%s-%s-%d", h.SignPub.Hex()[:10], u.Key.Hex()[:10], end.Unix()),
				fmt.Sprintf("the access of %s has ended, who knows the secret of the hook %s: %s", u.Handle, h.Name,
					bus.Command("unibusctl hook renew %s %s", h.Room, h.Name)), *end,
			})
		}
	}
	return out
}

// accessEndTime returns when a user was revoked, or when their access expires; nil means never.
func accessEndTime(u bus.User) *time.Time {
	if u.Status == bus.Revoked {
		return u.RevokedAt
	}
	return u.ExpiresAt
}

// keyReplacedNotices returns notices for the rooms of each user whose key was replaced through single sign-on after since.
// Whoever controls the identity provider could impersonate a user in this way.
func keyReplacedNotices(s State, since time.Time) (out []Announcement) {
	s.table.usersByHandle.Scan(func(_ string, e *entry) bool {
		given := e.user
		if given.Rotates == nil || given.Becomes != "" || given.CreatedBy != bus.SSOActor || !given.CreatedAt.After(since) {
			return true
		}
		u := s.Person(given.Key).User
		for _, m := range s.MembershipsOf(u.Key) {
			if m.Status == bus.Present {
				out = append(out, Announcement{
					m.Room, "unibus.key-replaced." + given.Key.Hex()[:10],
					fmt.Sprintf("a sign-in with the company account of %s has replaced their key. Ask %s; if it was somebody else, an admin runs: %s",
						u.Handle, u.Handle, bus.Command("unibusctl user revoke %s", u.Handle)), given.CreatedAt,
				})
			}
		}
		return true
	})
	return out
}
