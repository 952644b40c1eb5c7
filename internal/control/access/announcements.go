package access

import (
	"fmt"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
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

// knownSecretNotices returns a warning for each webhook whose secret is still valid, but was seen by a user who lost
// access after since. Such webhooks aren't revoked automatically, because that could lose an alert.
func knownSecretNotices(s State, since time.Time) (out []Announcement) {
	hooks, _ := s.Hooks(bus.HookQuery{}) // only an unknown user causes an error
	for _, hook := range hooks {
		if hook.Reads { // the hook is a read token
			continue // a read token stops working when its user loses access
		}

		// Warn once about each user who has seen one of the hook's secrets. Person follows key rotations to the user's
		// current record.
		notified := map[bus.UserKey]bool{}
		for _, secret := range hook.Secrets {
			key, err := bus.ParseUserKey(secret.SeenBy)
			if err != nil {
				continue // seen by an operator, not by a user
			}

			user := s.Person(key).User
			lostAccessAt := accessEndTime(user)

			// Skip users who still have access, or who lost it no later than since.
			if notified[user.Key] || lostAccessAt == nil || s.Now.Before(*lostAccessAt) || !lostAccessAt.After(since) {
				continue
			}

			notified[user.Key] = true

			// The fields are the room, a topic that identifies the event so that it is posted only once, the text and
			// the time.
			out = append(out, Announcement{
				hook.Room, fmt.Sprintf("unibus.hook-known.%s-%s-%d", hook.SignPub.Hex()[:10], user.Key.Hex()[:10], lostAccessAt.Unix()),
				fmt.Sprintf("the access of %s has ended, who knows the secret of the hook %s: %s", user.Handle, hook.Name,
					bus.Command("unibusctl hook renew %s %s", hook.Room, hook.Name)), *lostAccessAt,
			})
		}
	}
	return out
}

// accessEndTime returns when a user was revoked, or when their access expires; nil means never.
func accessEndTime(u record.User) *time.Time {
	if u.Status == bus.Revoked {
		return u.RevokedAt
	}
	return u.ExpiresAt
}

// keyReplacedNotices returns the notices that tell rooms that a member's key was replaced through single sign-on after
// since. There is one for each such replacement and each of that user's rooms. Other members need to know, because
// whoever controls the identity provider could impersonate a user in this way.
func keyReplacedNotices(s State, since time.Time) (notices []Announcement) {
	for e := range withPrefix(s.table.rotations, "") {
		keyRecord := e.user // each key that a user has had has a user record of its own

		// Skip all records except those of new keys from such a replacement.
		if keyRecord.Becomes != "" || // the replacement hasn't finished
			keyRecord.CreatedBy != bus.SSOActor || !keyRecord.CreatedAt.After(since) {
			continue
		}

		// The key may have been replaced again since, so take the rooms and the username from the user's newest record.
		currentUser := s.Person(keyRecord.Key).User
		for _, m := range s.MembershipsOf(currentUser.Key) {
			if m.Status == bus.Present {
				notices = append(notices, Announcement{
					m.Room,
					"unibus.key-replaced." + keyRecord.Key.Hex()[:10], // Topic: identifies the event, so that it is posted only once
					fmt.Sprintf("a sign-in with the company account of %s has replaced their key. Ask %s; if it was somebody else, an admin runs: %s",
						currentUser.Handle, currentUser.Handle, bus.Command("unibusctl user revoke %s", currentUser.Handle)),
					keyRecord.CreatedAt, // At
				})
			}
		}
	}
	return notices
}
