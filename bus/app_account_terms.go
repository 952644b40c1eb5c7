package bus

import (
	"fmt"
	"slices"
	"strings"

	"unibus.internal/bus/internal/wildcard"
)

// This file puts the rights of a grant into words.

// DefaultInboxTerm is how a grant says that its presets use the default inbox.
const DefaultInboxTerm = "default inbox (can read everybody's replies)"

// String returns the mode, or all that the rights name, as in "allow publish orders.> _INBOX.>, deny subscribe audit.>".
// It abbreviates the parts of [ReadOnlyRights] as "read-only", but still names the inbox, because clients must set it.
func (r AccountRights) String() string {
	if r.Mode != AccountPatterns {
		return string(r.Mode)
	}
	if extra, isReadOnly := r.CutReadOnly(); isReadOnly {
		extra.Inbox = r.Inbox
		return "read-only, " + extra.String()
	}
	return strings.Join(r.describe(func(words string, values []string) []string {
		return []string{words + " " + strings.Join(values, " ")}
	}), ", ")
}

// Terms is like String, with one preset or pattern to an entry, as in "allow publish orders.>". It abbreviates nothing.
func (r AccountRights) Terms() []string {
	if r.Mode != AccountPatterns {
		return []string{string(r.Mode)}
	}
	return r.describe(func(words string, values []string) (terms []string) {
		for _, value := range values {
			terms = append(terms, words+" "+value)
		}
		return terms
	})
}

func (r AccountRights) describe(list func(words string, values []string) []string) (parts []string) {
	add := func(words string, values []string) {
		if len(values) > 0 {
			parts = append(parts, list(words, quoteQueued(values))...)
		}
	}
	var presets []string
	for _, p := range r.Presets {
		presets = append(presets, string(p))
	}
	add("preset", presets)
	add("allow publish", r.Publish.Allow)
	add("deny publish", r.Publish.Deny)
	add("allow subscribe", r.Subscribe.Allow)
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

// quoteQueued puts the patterns that name a queue group in quotes, or a list would read as if the group were a subject.
func quoteQueued(patterns []string) []string {
	quoted := slices.Clone(patterns)
	for i, pattern := range quoted {
		if hasQueue(pattern) {
			quoted[i] = `"` + pattern + `"`
		}
	}
	return quoted
}

// closedTerms returns a term for each direction in which r allows every subject that it does not deny, while next
// allows only what its presets, responses or inbox imply. next names no allowed pattern there, so a list of changed
// terms would otherwise not show the loss.
func (r AccountRights) closedTerms(next AccountRights) (terms []string) {
	if r.Mode != AccountPatterns || next.Mode != AccountPatterns {
		return nil
	}
	publish, subscribe := r.Permissions()
	if publish.isOpen() && next.limitsPublishing() && len(next.Publish.Allow) == 0 {
		terms = append(terms, "publish to any other subject")
	}
	if subscribe.isOpen() && next.limitsSubscribing() && len(next.Subscribe.Allow) == 0 {
		terms = append(terms, "subscribe to any other subject")
	}
	return terms
}

// Warnings returns a sentence for each pattern that delivers more than it names, and for each preset that a deny breaks.
func (r AccountRights) Warnings() (warnings []string) {
	for _, leak := range r.CredentialPermissions().Leaks() {
		warnings = append(warnings, leak.String())
	}
	for _, p := range r.Presets {
		check := func(verb string, needed, denied []string) {
			if i := slices.IndexFunc(needed, func(s string) bool { return anyPatternMatches(denied, s, wildcard.Covers) }); i >= 0 {
				warnings = append(warnings, fmt.Sprintf("the preset %s needs to %s %s, which the grant denies", p, verb, needed[i]))
			}
		}
		publish, subscribe := p.Subjects(r.Inboxes())
		check("publish to", publish, r.Publish.Deny)
		check("subscribe to", subscribe, r.Subscribe.inAnyQueue().Deny)
		if strings.HasPrefix(string(p), "serve:") && slices.Contains(r.Subscribe.Deny, anyQueueGroup) { // left over from read-only access
			warnings = append(warnings, fmt.Sprintf("the preset %s usually needs to join a queue group, which the grant denies", p))
		}
	}
	return warnings
}
