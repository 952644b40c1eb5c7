package bus

import (
	"slices"
	"strings"

	"unibus.internal/bus/internal/wildcard"
)

// AccountMode says how much a user may do in an application account.
type AccountMode string

// The modes. A record with any other is unreadable.
const (
	AccountFull          AccountMode = "full"           // every subject, with JetStream
	AccountSubscribeOnly AccountMode = "subscribe-only" // no publishing, and so no requests and no JetStream
	AccountPatterns      AccountMode = "patterns"       // what the patterns allow
)

const maxAccountPatternLength = 128

// SubjectPatterns are NATS's own permissions for one direction. Without an Allow pattern every subject is allowed, and Deny
// overrules Allow.
type SubjectPatterns struct {
	Allow []string `json:"allow,omitempty"`
	Deny  []string `json:"deny,omitempty"`
}

// IsZero reports whether p has no pattern, and so allows everything.
func (p SubjectPatterns) IsZero() bool { return len(p.Allow)+len(p.Deny) == 0 }

func (p SubjectPatterns) equal(other SubjectPatterns) bool {
	return areSamePatterns(p.Allow, other.Allow) && areSamePatterns(p.Deny, other.Deny)
}

// includes reports whether p certainly allows every subject that other allows.
func (p SubjectPatterns) includes(other SubjectPatterns) bool {
	coversAll := func(patterns, filters []string) bool {
		return !slices.ContainsFunc(filters, func(f string) bool { return !anyPatternCovers(patterns, f) })
	}
	if slices.Contains(other.Deny, ">") {
		return true
	}
	allowsAsMuch := len(p.Allow) == 0 || coversAll(p.Allow, other.allowed())
	return allowsAsMuch && coversAll(other.Deny, p.Deny)
}

// AccountRights is what a user may do in an application account. Patterns protect against mistakes, and do not isolate the
// users of one account: whoever may use JetStream can have it read and write for them.
type AccountRights struct {
	Mode      AccountMode     `json:"mode"`
	Publish   SubjectPatterns `json:"publish,omitzero" doc:"only with the mode patterns"`
	Subscribe SubjectPatterns `json:"subscribe,omitzero" doc:"only with the mode patterns"`
}

// Validate checks the mode and the patterns.
func (r AccountRights) Validate() error {
	patterns := slices.Concat(r.Publish.Allow, r.Publish.Deny, r.Subscribe.Allow, r.Subscribe.Deny)
	switch {
	case r.Mode != AccountFull && r.Mode != AccountSubscribeOnly && r.Mode != AccountPatterns:
		return E(Invalid, "mode %s is refused: it must be full, subscribe-only or patterns", quoteInput(string(r.Mode)))
	case r.Mode == AccountPatterns && len(patterns) == 0:
		return E(Invalid, "the mode patterns needs at least one pattern")
	case r.Mode != AccountPatterns && len(patterns) > 0:
		return E(Invalid, "the mode %s takes no patterns", r.Mode)
	}
	for _, p := range patterns {
		if !isSubjectPattern(p) {
			return E(Invalid, "pattern %s is refused: it must be one subject of up to %d characters, in which a token may be * and the last >",
				quoteInput(p), maxAccountPatternLength)
		}
	}
	return nil
}

// isSubjectPattern is stricter than nats-server. It refuses what is more likely a mistake: a list in one value, a placeholder,
// and a wildcard inside a token, which the server would take literally.
func isSubjectPattern(pattern string) bool {
	isOdd := func(r rune) bool { return r <= ' ' || r > '~' || strings.ContainsRune(`,;"'\{}*>`, r) }
	isLiteral := func(token string) bool { return !strings.ContainsFunc(token, isOdd) }
	return len(pattern) <= maxAccountPatternLength && wildcard.IsValid(pattern, isLiteral)
}

// Permissions returns the patterns that these rights stand for. An unknown mode allows nothing. A credential has further denies:
// see [AccountRights.CredentialPermissions].
func (r AccountRights) Permissions() (publish, subscribe SubjectPatterns) {
	nothing := SubjectPatterns{Deny: []string{">"}}
	switch r.Mode {
	case AccountFull:
		return SubjectPatterns{}, SubjectPatterns{}
	case AccountSubscribeOnly: // JetStream's traffic, and the responses to others
		return nothing, SubjectPatterns{Deny: []string{"$JS.>", "$KV.>", "$O.>", "_INBOX.>"}}
	case AccountPatterns:
		return r.Publish, r.Subscribe
	}
	return nothing, nothing
}

// Equal reports whether r and other have the same mode, and the same patterns, in any order.
func (r AccountRights) Equal(other AccountRights) bool {
	return r.Mode == other.Mode && r.Publish.equal(other.Publish) && r.Subscribe.equal(other.Subscribe)
}

// Includes reports whether a credential with r can send and receive everything that one with other can, on any nats-server. If in
// doubt, it returns false.
func (r AccountRights) Includes(other AccountRights) bool {
	if other.Mode == AccountFull { // no pattern lets a user read the traffic of backups
		return r.Mode == AccountFull
	}
	publish, subscribe := r.Permissions()
	otherPublish, otherSubscribe := other.Permissions()
	namesAsMuch := publish.includes(otherPublish) && subscribe.includes(otherSubscribe)
	return namesAsMuch && !r.CredentialPermissions().deniesLeakOf(other.CredentialPermissions())
}

// String returns the mode, or the patterns, as in "allow publish orders.> _INBOX.>, deny subscribe audit.>".
func (r AccountRights) String() string {
	if r.Mode != AccountPatterns {
		return string(r.Mode)
	}
	var parts []string
	add := func(words string, patterns []string) {
		if len(patterns) > 0 {
			parts = append(parts, words+" "+strings.Join(patterns, " "))
		}
	}
	add("allow publish", r.Publish.Allow)
	add("deny publish", r.Publish.Deny)
	add("allow subscribe", r.Subscribe.Allow)
	add("deny subscribe", r.Subscribe.Deny)
	return strings.Join(parts, ", ")
}
