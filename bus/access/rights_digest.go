package access

import (
	"crypto/sha256"
	"encoding/hex"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
)

// This file is frozen. A session's tags carry a digest of its rights in an application account, and every service closes a session
// whose digest is not the one that it computes. So a stored record must have the same digest in all releases, whatever they show
// or mint for it. A new field may add to the text only where it is set.

// rightsDigest returns the digest for a session's tags. It is empty for a login to the rooms.
func (a *Access) rightsDigest() string {
	if a.digested == nil {
		return ""
	}
	sum := sha256.Sum256([]byte(encodeForDigest(*a.digested)))
	return hex.EncodeToString(sum[:16])
}

// digestedRights returns the rights of g, which is u's grant at now, without the deny that bus.AccountRights.Intersect may have added.
func digestedRights(u bus.User, g *bus.AccountGrant, now time.Time) *bus.AccountRights {
	deniesLookup := func(r bus.AccountRights) bool { return slices.Contains(r.Publish.Deny, bus.StreamLookupSubject) }
	if !g.LimitsGroup || !deniesLookup(g.AccountRights) {
		return &g.AccountRights
	}
	group, _ := u.GroupGrant(g.Account)
	limits, _ := u.OwnGrant(g.Account, now)
	if deniesLookup(group.AccountRights) || deniesLookup(limits.AccountRights) {
		return &g.AccountRights
	}
	r := g.AccountRights
	r.Publish.Deny = slices.DeleteFunc(slices.Clone(r.Publish.Deny), func(pattern string) bool { return pattern == bus.StreamLookupSubject })
	return &r
}

// encodeForDigest returns a different text for any two different rights. Nobody reads it.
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
	getsReplies := func(p bus.Preset) bool { return !strings.HasPrefix(string(p), "serve:") }
	switch {
	case r.Inbox != "":
		parts = append(parts, "private inbox "+r.Inbox)
	case slices.ContainsFunc(r.Presets, getsReplies):
		parts = append(parts, "default inbox (can read everybody's replies)")
	}
	return strings.Join(parts, ", ")
}

// encodeDigestList returns one part, or none for an empty list.
func encodeDigestList[T ~string](name string, values []T) []string {
	if len(values) == 0 {
		return nil
	}
	words := []string{name}
	for _, value := range values {
		word := string(value)
		if strings.Contains(word, " ") { // or a queue group would read as another subject
			word = `"` + word + `"`
		}
		words = append(words, word)
	}
	return []string{strings.Join(words, " ")}
}

func encodeDigestResponses(r bus.Responses) string {
	count, ttl, _ := strings.Cut(r.Text(), "/") // the form of exports, which is promised too
	text := count + " responses"
	if r.Max == 1 {
		text = "1 response"
	}
	if r.TTLMillis > 0 {
		text += " within " + ttl
	}
	return text + " to any subject that a caller names"
}
