package access

import (
	"crypto/sha256"
	"encoding/hex"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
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

// digestedRights returns the permissions to hash into the session digest, by which services tell whether a connection's
// permissions have changed. g is u's application account grant at now.
//
// If g is the intersection of a group's grant and the user's own limits (LimitsGroup), bus.AccountRights.Intersect may
// have added a deny rule for the stream lookup subject. That rule is left out, because the digest must be the same in
// all releases.
func digestedRights(u bus.User, g *bus.AccountGrant, now time.Time) *bus.AccountRights {
	deniesLookup := func(r bus.AccountRights) bool { return slices.Contains(r.Publish.Deny, bus.StreamLookupSubject) }
	if !g.LimitsGroup || !deniesLookup(g.AccountRights) {
		return &g.AccountRights
	}

	// Keep the rule if it comes from either of the two stored grants.
	group, _ := u.GroupGrant(g.Account)
	limits, _ := u.OwnGrant(g.Account, now)
	if deniesLookup(group.AccountRights) || deniesLookup(limits.AccountRights) {
		return &g.AccountRights
	}

	r := g.AccountRights
	r.Publish.Deny = slices.DeleteFunc(slices.Clone(r.Publish.Deny),
		func(pattern string) bool { return pattern == bus.StreamLookupSubject })
	return &r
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

// encodeDigestResponses encodes the permission to respond to requests, for encodeForDigest. The text must never change.
func encodeDigestResponses(r bus.Responses) string {
	count, ttl, _ := strings.Cut(r.Text(), "/") // exports use this format too, so it is stable
	text := count + " responses"
	if r.Max == 1 {
		text = "1 response"
	}
	if r.TTLMillis > 0 {
		text += " within " + ttl
	}
	return text + " to any subject that a caller names"
}
