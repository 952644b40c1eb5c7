package bus

import (
	"slices"
	"strings"
)

// PrivateInbox is the value of [AccountRights.Inbox] that gives each user an inbox of their own.
const PrivateInbox = inboxRoot + HandlePlaceholder

const inboxRoot = "_INBOX."

// For returns r as it applies to the user named h: it fills in the {handle} placeholder and the user's private inbox.
// Groups and reusable invites store the placeholder, whereas a user's record stores this result. After a user is
// renamed, their individual grant keeps the old name.
func (r AccountRights) For(h Handle) AccountRights {
	r.Publish = SubjectPatterns{Allow: withHandle(r.Publish.Allow, h), Deny: withHandle(r.Publish.Deny, h)}
	r.Subscribe = SubjectPatterns{Allow: withHandle(r.Subscribe.Allow, h), Deny: withHandle(r.Subscribe.Deny, h)}
	r.Presets = withHandle(r.Presets, h)
	if r.Inbox != "" {
		r.Inbox = inboxRoot + string(h)
	}
	return r
}

// withHandle returns a copy of texts in which the {handle} placeholder is replaced with h.
func withHandle[T ~string](texts []T, h Handle) []T {
	replaced := slices.Clone(texts)
	for i, text := range replaced {
		replaced[i] = T(strings.ReplaceAll(string(text), HandlePlaceholder, string(h)))
	}
	return replaced
}

func hasPlaceholder(text string) bool { return strings.Contains(text, HandlePlaceholder) }

// longestHandle is a username of the maximum length. It replaces {handle} wherever a size limit must hold for every
// user.
const longestHandle = "abcdefghijklmnopqrstuvwxyz012345"

func withLongestHandle(text string) string {
	return strings.ReplaceAll(text, HandlePlaceholder, longestHandle)
}
