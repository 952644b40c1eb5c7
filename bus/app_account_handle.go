package bus

import (
	"slices"
	"strings"
)

// PrivateInbox is the value of [AccountRights.Inbox] that gives each user an inbox of their own.
const PrivateInbox = inboxStart + HandlePlaceholder

const inboxStart = "_INBOX."

// For returns the rights of the user with the handle h: it replaces {handle}, and makes a private inbox theirs. Groups and reusable
// invites store the placeholder, and a user's record stores this result. After a rename, a user's own grant keeps the old handle.
func (r AccountRights) For(h Handle) AccountRights {
	r.Publish = SubjectPatterns{Allow: withHandle(r.Publish.Allow, h), Deny: withHandle(r.Publish.Deny, h)}
	r.Subscribe = SubjectPatterns{Allow: withHandle(r.Subscribe.Allow, h), Deny: withHandle(r.Subscribe.Deny, h)}
	r.Presets = withHandle(r.Presets, h)
	if r.Inbox != "" {
		r.Inbox = inboxStart + string(h)
	}
	return r
}

func withHandle[T ~string](texts []T, h Handle) []T {
	replaced := slices.Clone(texts)
	for i, text := range replaced {
		replaced[i] = T(strings.ReplaceAll(string(text), HandlePlaceholder, string(h)))
	}
	return replaced
}

func hasPlaceholder(text string) bool { return strings.Contains(text, HandlePlaceholder) }

// longestHandle stands in for {handle} wherever a limit of size must hold for every user.
const longestHandle = "abcdefghijklmnopqrstuvwxyz012345"

func withLongestHandle(text string) string {
	return strings.ReplaceAll(text, HandlePlaceholder, longestHandle)
}
