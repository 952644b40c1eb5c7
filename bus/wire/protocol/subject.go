package protocol

import (
	"cmp"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/wildcard"
)

// This file defines the subjects of users in account BUS. No other file may build one.
// All arguments have passed the Parse functions of their types, so no token can
// contain a dot, a wildcard or a space.

// RoomPublish returns the subjects on which a user may publish to a room:
// room.<room>.<U>.<topic...>. They contain the user's key, so the permission check of
// the server proves who sent a message.
func RoomPublish(room bus.RoomID, user bus.UserKey) string { return RoomPublishBy(user)(room) }

// RoomPublishBy returns a function that computes RoomPublish for user and a given room. It encodes the user's key only
// once, because encoding dominates the cost of building permissions for many rooms.
func RoomPublishBy(user bus.UserKey) func(bus.RoomID) string {
	suffix := "." + user.NKey() + ".>"
	return func(room bus.RoomID) string { return "room." + string(room) + suffix }
}

// RoomSubject returns the subject of one message. topic must be valid: see ParseTopic.
func RoomSubject(room bus.RoomID, user bus.UserKey, topic string) string {
	return "room." + string(room) + "." + user.NKey() + "." + topic
}

// RoomSubscribe returns the subjects of all messages in a room that is not durable.
func RoomSubscribe(room bus.RoomID) string { return "room." + string(room) + ".>" }

// FeedSubscribe returns the subjects on which the members of a durable room receive
// its messages. The server publishes a message there after a quorum has stored it.
func FeedSubscribe(room bus.RoomID) string { return "feed." + string(room) + ".>" }

// RoomTopicSubscribe returns the part of RoomSubscribe with a topic, which may contain wildcards.
func RoomTopicSubscribe(room bus.RoomID, topic string) string {
	return "room." + string(room) + ".*." + topic
}

// FeedTopicSubscribe returns the part of FeedSubscribe with a topic, which may contain wildcards.
func FeedTopicSubscribe(room bus.RoomID, topic string) string {
	return "feed." + string(room) + ".*." + topic
}

// StoreSubject returns the subject on which a message is written to a durable room's stream. Only the recorder, the
// service that stores messages, may publish there. The room's stream stores the message, and the server publishes it again
// under FeedSubscribe, together with its sequence in the stream.
func StoreSubject(room bus.RoomID, user bus.UserKey, topic string) string {
	return "store." + string(room) + "." + user.NKey() + "." + topic
}

// StoreTopic returns the subjects under which a durable room stores one topic, from any sender.
func StoreTopic(room bus.RoomID, topic string) string { return "store." + string(room) + ".*." + topic }

// StoreSubscribe returns the subjects that the stream of a durable room stores.
func StoreSubscribe(room bus.RoomID) string { return "store." + string(room) + ".>" }

// StreamHeadSubject returns the subject on which the members of a durable room receive each [StreamHead].
func StreamHeadSubject(room bus.RoomID) string { return "feed." + string(room) + "._tip" }

// InboxPrefix returns the prefix of the only inbox to which a user may subscribe. Services send replies to no other
// subject. Otherwise a member could make a service publish a message that seems to come from another user.
func InboxPrefix(user bus.UserKey) string { return "_INBOX_" + user.NKey() }

// InboxSubscribe returns the subjects in a user's own inbox.
func InboxSubscribe(user bus.UserKey) string { return InboxPrefix(user) + ".>" }

// IsOwnInbox reports whether subject is a well-formed subject in the user's own inbox: at most 128 bytes after the
// prefix, of printable ASCII without wildcards. A service may send a response to the user only on such a subject.
func IsOwnInbox(user bus.UserKey, subject string) bool {
	rest, ok := strings.CutPrefix(subject, InboxPrefix(user)+".")
	if !ok || len(rest) > 128 {
		return false
	}

	for token := range strings.SplitSeq(rest, ".") {
		if token == "" || strings.ContainsFunc(token,
			func(c rune) bool { return c <= ' ' || c > '~' || c == '*' || c == '>' }) {
			return false
		}
	}
	return true
}

// NoticeSubscribe returns the subjects on which a user receives notices about their
// own access.
func NoticeSubscribe(user bus.UserKey) string { return "notice." + user.NKey() + ".>" }

// NoticeSubject returns the subject on which services send one kind of notice to a
// user.
func NoticeSubject(user bus.UserKey, kind NoticeKind) string {
	return "notice." + user.NKey() + "." + string(kind)
}

// ReceivedTopic sanitizes the topic of a message from a non-durable room, and always returns a valid topic. It replaces
// invalid characters with dashes, drops empty and excess tokens, and truncates long ones.
//
// Nothing validates what a member publishes in such a room with a NATS client. A line feed, for example, could inject a
// header into an email that an application builds from the message.
func ReceivedTopic(s string) string {
	if _, err := bus.ParseTopic(s); err == nil {
		return s
	}

	var tokens []string
	for token := range strings.SplitSeq(s, ".") {
		token = strings.Map(func(c rune) rune {
			if _, err := bus.ParseTopic(string(c)); err != nil {
				return '-'
			}
			return c
		}, token)

		if token != "" && len(tokens) < wildcard.MaxTopicTokens {
			tokens = append(tokens, token[:min(len(token), wildcard.MaxTopicTokenLength)])
		}
	}
	return cmp.Or(strings.Join(tokens, "."), "-")
}

// NoticeKind is the kind of a notice. It is the last token of the notice's subject.
type NoticeKind string

// The kinds of notices. A service sends one to a user when the access of that user
// changes.
const (
	NoticeAdded           NoticeKind = "added"          // the user is now a member of a room
	NoticeInvited         NoticeKind = "invited"        // the user is invited to a room
	NoticeRemoved         NoticeKind = "removed"        // the user is no longer a member of a room
	NoticeRole            NoticeKind = "role"           // the user has another role in a room
	NoticeArchived        NoticeKind = "archived"       // a room of the user was archived
	NoticeRekey           NoticeKind = "rekey"          // for owners: a room may need a new key
	NoticeReauthenticate  NoticeKind = "reauthenticate" // a new connection would have more permissions, or have them longer
	NoticeRevoked         NoticeKind = "revoked"        // the user was revoked; their connections will be closed
	NoticeRotated         NoticeKind = "rotated"        // another key has replaced this one; a revoked notice comes too
	NoticeConnectionLimit NoticeKind = "crowded"        // the user has too many connections; the oldest ones will be closed
	// NoticeAdmitted is never sent; its subject serves as a permission probe. An active user may subscribe to it and a
	// suspended user may not, so a client can find out whether its user is suspended.
	NoticeAdmitted NoticeKind = "admitted"
)

// Notice tells a user that their access has changed. It is published on notice.<U>.<kind>, where <U> is the user's nkey.
// It is only a hint: it has no signature, grants nothing, and may be lost or duplicated. A forged notice only makes a
// client query the servers again. Clients trust NoticeRevoked only if a server then rejects them.
type Notice struct {
	V       int          `json:"v"`
	Room    bus.RoomID   `json:"room,omitempty"`
	Role    bus.RoomRole `json:"role,omitempty"` // the new role; empty if the user was removed or the room was archived
	Durable bool         `json:"durable"`        // the room stores its messages
	Key     *bus.UserKey `json:"key,omitempty"`  // the new key
	Most    int          `json:"most,omitempty"` // largest allowed number of connections
}
