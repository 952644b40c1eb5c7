package bus

import (
	"slices"
	"strings"

	"unibus.internal/bus/wire/wildcard"
)

// This file describes the permissions of a grant in words.

// DefaultInboxTerm is the text that describes a grant whose presets use the default inbox.
const DefaultInboxTerm = "default inbox (can read everybody's replies)"

// String describes the permissions: either their mode, or a list such as "allow publish orders.> _INBOX.>, deny
// subscribe audit.>". It abbreviates the parts of [ReadOnlyRights] as "read-only", but still names the inbox, because
// clients must set it.
func (r AccountRights) String() string {
	switch {
	case r.Owner:
		return OwnerTerm
	case r.IsSubscribeOnlyWithQueueGroups():
		return string(AccountSubscribeOnly) + " (with queue groups)"
	case r.IsSubscribeOnly():
		return string(AccountSubscribeOnly)
	case r.Mode != AccountPatterns:
		return string(r.Mode)
	}
	if extra, isReadOnly := r.CutReadOnly(); isReadOnly {
		extra.Inbox = r.Inbox
		return "read-only, " + extra.String()
	}

	return strings.Join(r.describe(func(label string, values []string) []string {
		return []string{label + " " + strings.Join(values, " ")}
	}), ", ")
}

// Terms describes the permissions as a list with one entry for each preset or pattern, such as "allow publish
// orders.>". Permissions without patterns are described by their mode. Unlike String, it spells out read-only
// access.
func (r AccountRights) Terms() []string {
	switch {
	case r.Owner:
		return []string{string(r.Mode), OwnerTerm}
	case r.IsSubscribeOnlyWithQueueGroups():
		return []string{string(AccountSubscribeOnly), "join queue groups"}
	case r.IsSubscribeOnly():
		return []string{string(AccountSubscribeOnly)}
	case r.Mode != AccountPatterns:
		return []string{string(r.Mode)}
	}
	return r.describe(func(label string, values []string) (terms []string) {
		for _, value := range values {
			terms = append(terms, label+" "+value)
		}
		return terms
	})
}

// describe returns human-readable descriptions of r's presets, patterns, response limit and inbox. format turns a
// label, such as "allow publish", and its non-empty list of values into one or more descriptions.
func (r AccountRights) describe(format func(words string, values []string) []string) (parts []string) {
	add := func(label string, values []string) {
		if len(values) > 0 {
			parts = append(parts, format(label, quoteQueued(values))...)
		}
	}

	var presets []string
	for _, p := range r.Presets {
		presets = append(presets, string(p))
	}
	add("preset", presets)
	add("allow publish", r.Publish.Allow)
	add("deny publish", r.Publish.Deny)
	add("allow subscribe", r.withoutSharedAccessNames().Subscribe.Allow) // DefaultInboxTerm describes the shared inbox
	add("deny subscribe", r.Subscribe.Deny)

	if !r.Responses.IsZero() {
		parts = append(parts, r.Responses.String())
	}
	if r.Inbox != "" {
		parts = append(parts, "private inbox "+r.Inbox)
	}
	if r.UsesDefaultInbox() {
		parts = append(parts, DefaultInboxTerm)
	}
	return parts
}

// quoteQueued returns a copy of patterns in which those with a queue group, such as "orders.> workers", are quoted.
// Otherwise the group would look like another subject in a space-separated list.
func quoteQueued(patterns []string) []string {
	quoted := slices.Clone(patterns)
	for i, pattern := range quoted {
		if wildcard.HasQueue(pattern) {
			quoted[i] = `"` + pattern + `"`
		}
	}
	return quoted
}
