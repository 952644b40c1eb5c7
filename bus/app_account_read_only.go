package bus

import (
	"slices"
	"strings"

	"unibus.internal/bus/wire/lists"
	"unibus.internal/bus/wire/wildcard"
)

// This file defines read-only access. It isn't a stored mode, but a combination of a preset, a private inbox and a deny rule.

// ReadAllStreams is the preset for inspecting every stream and consumer of an account, and getting stored messages.
const ReadAllStreams Preset = readStreamKind + ":*"

const readStreamKind = "read-stream"

// ReadOnlyRights returns the permissions of a read-only user, who can inspect streams and get stored messages, but can't publish
// or create consumers. Clients must use the user's private inbox.
//
// These permissions protect against mistakes. A malicious client can still write to a stream by choosing a reply subject.
//
// To make an existing user read-only, don't set [GrantChange.Amend], which would keep the subjects that they can publish to.
func ReadOnlyRights() AccountRights {
	return AccountRights{
		Mode: AccountPatterns, Presets: []Preset{ReadAllStreams}, Inbox: PrivateInbox, Subscribe: SubjectPatterns{Deny: []string{AnyQueueGroup}},
	}
}

// ReadOnlyRightsWith returns [ReadOnlyRights] plus the subscribe patterns, deny rules and read presets in extra. It
// ignores the mode and inbox of extra, and returns an [Invalid] error if extra would let the user write.
func ReadOnlyRightsWith(extra AccountRights) (AccountRights, error) {
	if conflict := extra.readOnlyConflict(); conflict != "" {
		return AccountRights{}, E(Invalid, "read-only access can't be combined with %s", conflict).
			WithHint("to allow more than reading, use the preset %s instead of read-only", ReadAllStreams)
	}

	r := ReadOnlyRights()
	r.Presets = lists.Unique(slices.Concat(r.Presets, extra.Presets))
	r.Publish = extra.Publish // only deny rules: allowing a publish was rejected above
	r.Subscribe = SubjectPatterns{Allow: extra.Subscribe.Allow, Deny: lists.Unique(slices.Concat(r.Subscribe.Deny, extra.Subscribe.Deny))}
	return r, r.Validate()
}

// readOnlyConflict describes, for an error message, the first permission in r that a read-only user can't have. It
// returns "" if there is none.
func (r AccountRights) readOnlyConflict() string {
	doesMoreThanRead := func(p Preset) bool { return !strings.HasPrefix(string(p), "read-") }
	switch i := slices.IndexFunc(r.Presets, doesMoreThanRead); {
	case i >= 0:
		return "the preset " + QuoteInput(string(r.Presets[i]))
	case len(r.Publish.Allow) > 0:
		return "permission to publish"
	case !r.Responses.IsZero():
		return "permission to send responses"
	case slices.ContainsFunc(r.Subscribe.Allow, wildcard.HasQueue):
		return "permission to join a queue group"
	}
	return ""
}

// CutReadOnly reports whether r is read-only access, and if so returns the permissions that r has beyond
// [ReadOnlyRights]. Otherwise it returns r and false. It is the inverse of [ReadOnlyRightsWith].
func (r AccountRights) CutReadOnly() (extra AccountRights, isReadOnly bool) {
	// Read-only access consists of a preset, a private inbox and a rule that denies all queue groups.
	hasReadOnlyParts := slices.Contains(r.Presets, ReadAllStreams) && r.Inbox != "" && slices.Contains(r.Subscribe.Deny, AnyQueueGroup)
	if r.Mode != AccountPatterns || !hasReadOnlyParts || r.readOnlyConflict() != "" {
		return r, false
	}

	r.Presets = lists.Filter(r.Presets, func(p Preset) bool { return p != ReadAllStreams })
	r.Subscribe.Deny = lists.Filter(r.Subscribe.Deny, func(pattern string) bool { return pattern != AnyQueueGroup })
	r.Inbox = ""
	return r, true
}

// IsReadOnly reports whether r is a result of [ReadOnlyRights] or [ReadOnlyRightsWith], for any user.
func (r AccountRights) IsReadOnly() bool {
	_, isReadOnly := r.CutReadOnly()
	return isReadOnly
}

// HasReadStreamPreset reports whether r contains a read-stream preset.
func (r AccountRights) HasReadStreamPreset() bool {
	return slices.ContainsFunc(r.Presets, func(p Preset) bool { return strings.HasPrefix(string(p), readStreamKind+":") })
}

// MayInspectStreams reports whether unibus shows a user with these permissions the names and statistics of all the account's streams
// and consumers. That takes full access, or [ReadAllStreams] without a deny rule that hides any of them.
func (r AccountRights) MayInspectStreams() bool {
	blocksListing := func(deny string) bool {
		return wildcard.Overlaps(deny, streamList) || wildcard.Overlaps(deny, "$JS.API.CONSUMER.LIST.*")
	}
	readsAll := r.Mode == AccountPatterns && slices.Contains(r.Presets, ReadAllStreams) && !slices.ContainsFunc(r.Publish.Deny, blocksListing)
	return r.Mode == AccountFull || readsAll
}
