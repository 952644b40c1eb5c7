package access

import (
	"crypto/sha256"
	"encoding/hex"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
)

// This file is frozen. A session's tags carry a digest of its permissions in an application account, and every service
// closes a session whose digest differs from the one that it computes. A stored record must therefore have the same
// digest in all releases, whatever they display or put into credentials for it. A new field may add to the hashed text
// only when it is set.

// rightsDigest returns a digest of the user's permissions in an application account, for a session's tags. It is empty
// for a login to the rooms.
func (a *Access) rightsDigest() string {
	if a.rightsForDigest == nil {
		return ""
	}
	sum := sha256.Sum256([]byte(encodeForDigest(*a.rightsForDigest)))
	return hex.EncodeToString(sum[:16])
}

// digestedRights returns the form of u's account grant that is hashed into a session's digest. Services compare digests
// to tell whether a connection's permissions have changed, so all releases must hash the same thing.
//
// Normally that is simply the grant's permissions. The exception is one deny rule that older releases don't generate.
// Some presets implicitly allow $JS.API.STREAM.NAMES (StreamLookupSubject). When a group's grant is intersected with
// the user's own limits, and one of the two doesn't allow that subject, a rule is added to deny it. digestedRights
// removes that rule.
func digestedRights(u record.User, grant *record.AccountGrant, now time.Time) *bus.AccountRights {
	deniesStreamNames := func(r bus.AccountRights) bool { return slices.Contains(r.Publish.Deny, bus.StreamLookupSubject) }
	if !grant.LimitsGroup || !deniesStreamNames(grant.AccountRights) { // not an intersection, or the rule isn't there
		return &grant.AccountRights
	}

	// If one of the two stored grants has the rule, it wasn't generated, and all releases see it.
	group, _ := u.GroupGrant(grant.Account)
	limits, _ := u.OwnGrant(grant.Account, now)
	if deniesStreamNames(group.AccountRights) || deniesStreamNames(limits.AccountRights) {
		return &grant.AccountRights
	}

	withoutRule := grant.AccountRights
	withoutRule.Publish.Deny = slices.DeleteFunc(slices.Clone(withoutRule.Publish.Deny),
		func(pattern string) bool { return pattern == bus.StreamLookupSubject })
	return &withoutRule
}

// encodeForDigest encodes r as the text that is hashed into a session's digest. Different permissions give different
// texts. The text is never displayed, but it must stay the same in all releases.
func encodeForDigest(r bus.AccountRights) string {
	if r.Mode != bus.AccountPatterns {
		return string(r.Mode)
	}

	parts := slices.Concat(
		encodeDigestList("preset", r.Presets),
		encodeDigestList("allow publish", r.Publish.Allow),
		encodeDigestList("deny publish", r.Publish.Deny),
		encodeDigestList("allow subscribe", r.Subscribe.Allow),
		encodeDigestList("deny subscribe", r.Subscribe.Deny),
	)
	if !r.Responses.IsZero() {
		parts = append(parts, encodeDigestResponses(r.Responses))
	}

	// Every preset except serve: receives replies, and so needs an inbox.
	getsReplies := func(p bus.Preset) bool { return !strings.HasPrefix(string(p), "serve:") }
	switch {
	case r.Inbox != "":
		parts = append(parts, "private inbox "+r.Inbox)
	case slices.ContainsFunc(r.Presets, getsReplies):
		parts = append(parts, "default inbox (can read everybody's replies)")
	}
	return strings.Join(parts, ", ")
}

// encodeDigestList encodes a named list of values for encodeForDigest. The result has one element, or none if values is
// empty.
func encodeDigestList[T ~string](name string, values []T) []string {
	if len(values) == 0 {
		return nil
	}

	words := []string{name}
	for _, value := range values {
		word := string(value)
		if strings.Contains(word, " ") { // without quotes, the queue group in "subject queue" would look like another subject
			word = `"` + word + `"`
		}
		words = append(words, word)
	}
	return []string{strings.Join(words, " ")}
}

// encodeDigestResponses describes a NATS allow_responses limit, as in "3 responses within 1m to any subject that a
// caller names". The text is hashed into a session's digest of permissions, which all releases must agree on, so it
// must never change.
func encodeDigestResponses(r bus.Responses) string {
	// r.Text returns COUNT/TIME, such as "3/1m" or "unlimited/unlimited". That format is safe to build on, because
	// files that unibus exports depend on it too.
	count, ttl, _ := strings.Cut(r.Text(), "/")
	text := count + " responses"
	if r.Max == 1 {
		text = "1 response"
	}
	if r.TTLMillis > 0 {
		text += " within " + ttl
	}
	return text + " to any subject that a caller names"
}
