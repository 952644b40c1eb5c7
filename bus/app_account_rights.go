package bus

import (
	"cmp"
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
	AccountPatterns      AccountMode = "patterns"       // what the patterns, presets and responses allow
)

// RightsFeature is the entry of FeaturesHeader with which a client says that it knows all that [AccountRights.IsExtended] names. Every
// other client sees the mode of such rights as AccountExtended, so that it cannot take them for their plain patterns.
const (
	RightsFeature               = "rights"
	AccountExtended AccountMode = "extended" // it is never stored, and cannot be granted
)

const maxAccountPatternLength = 128

// SubjectPatterns are NATS's own permissions for one direction. Without an Allow pattern every subject is allowed, and Deny
// overrules Allow. A pattern for subscribing may name a queue group after a space, as in "orders.> workers".
type SubjectPatterns struct {
	Allow []string `json:"allow,omitempty"`
	Deny  []string `json:"deny,omitempty"`
}

// IsZero reports whether p has no pattern, and so allows everything.
func (p SubjectPatterns) IsZero() bool { return len(p.Allow)+len(p.Deny) == 0 }

func (p SubjectPatterns) equal(other SubjectPatterns) bool {
	return areSamePatterns(p.Allow, other.Allow) && areSamePatterns(p.Deny, other.Deny)
}

// noSubjects returns the patterns that allow nothing.
func noSubjects() SubjectPatterns { return SubjectPatterns{Deny: []string{">"}} }

// isOpen reports whether p has no allow list and does not deny everything, so that it allows every subject that it does not deny.
func (p SubjectPatterns) isOpen() bool { return len(p.Allow) == 0 && !slices.Contains(p.Deny, ">") }

// limitedTo returns p with implied added to its allow list. If the list is still empty, the result allows nothing,
// instead of everything.
func (p SubjectPatterns) limitedTo(implied []string) SubjectPatterns {
	if p.Allow = withoutDuplicates(slices.Concat(p.Allow, implied)); len(p.Allow) == 0 {
		return noSubjects()
	}
	return p
}

// includes reports whether p certainly allows every subject that other allows.
func (p SubjectPatterns) includes(other SubjectPatterns) bool {
	if slices.Contains(other.Deny, ">") {
		return true
	}
	if slices.ContainsFunc(p.Deny, func(pattern string) bool { return !anyPatternMatches(other.Deny, pattern, coversWithQueue) }) {
		return false
	}
	if len(p.Allow) == 0 {
		return true
	}
	allowed, queued := indexAllowed(p.Allow), selectWhere(other.Allow, hasQueue)
	return !slices.ContainsFunc(other.allowed(), func(pattern string) bool { return !allowed.admits(pattern, queued) })
}

// AccountRights is what a user may do in an application account. Patterns protect against mistakes, and do not isolate the
// users of one account: whoever may use JetStream can have it read and write for them.
//
// Presets, Responses and Inbox need the mode patterns and storage level 10. Each counts as an allow list: presets for both directions,
// responses for publishing, and an inbox for subscribing.
type AccountRights struct {
	Mode      AccountMode     `json:"mode"`
	Publish   SubjectPatterns `json:"publish,omitzero" doc:"only with the mode patterns"`
	Subscribe SubjectPatterns `json:"subscribe,omitzero" doc:"only with the mode patterns"`

	Presets   []Preset  `json:"presets,omitempty" doc:"such as read-bucket:carts; the user may then do only what these and the allow lists name"`
	Responses Responses `json:"responses,omitzero" doc:"the user may respond to any subject that a caller names, and publish only what is allowed"`

	// Inbox is the prefix that the user's programs must give their inboxes, or empty for the default. See [PrivateInbox].
	Inbox string `json:"private_inbox,omitempty" doc:"_INBOX.{handle}: the only inbox prefix below which the user may subscribe"`
}

// IsExtended reports whether r has presets, responses, a private inbox, a queue group or {handle}, all of which need storage level 10.
func (r AccountRights) IsExtended() bool {
	isExtended := func(pattern string) bool { return hasQueue(pattern) || hasPlaceholder(pattern) }
	return r.limitsPublishing() || r.limitsSubscribing() || slices.ContainsFunc(r.patterns(), isExtended)
}

// limitsPublishing reports whether the user may publish only what is allowed, even without an allow list.
func (r AccountRights) limitsPublishing() bool { return len(r.Presets) > 0 || !r.Responses.IsZero() }

func (r AccountRights) limitsSubscribing() bool { return len(r.Presets) > 0 || r.Inbox != "" }

func (r AccountRights) patterns() []string {
	return slices.Concat(r.Publish.Allow, r.Publish.Deny, r.Subscribe.Allow, r.Subscribe.Deny)
}

// UsesDefaultInbox reports whether a preset lets the user subscribe to _INBOX.>, and so read the replies to all programs.
func (r AccountRights) UsesDefaultInbox() bool {
	return r.Inbox == "" && slices.ContainsFunc(r.Presets, Preset.needsInbox)
}

// Inboxes returns the pattern for the subjects on which the presets of r get replies.
func (r AccountRights) Inboxes() string {
	if r.Inbox == "" {
		return anyInbox
	}
	return r.Inbox + ".>"
}

// Validate checks the mode and all that the rights name.
func (r AccountRights) Validate() error {
	namesSomething := len(r.patterns()) > 0 || r.IsExtended()
	switch {
	case r.Mode == AccountExtended:
		return E(Invalid,
			"can't apply mode \"extended\": it is a placeholder for permissions that an older client couldn't read, such as presets").
			WithHint("upgrade unibusctl, and export again")
	case r.Mode != AccountFull && r.Mode != AccountSubscribeOnly && r.Mode != AccountPatterns:
		return E(Invalid, "invalid permission mode %s: it must be full, subscribe-only or patterns", quoteInput(string(r.Mode)))
	case r.Mode == AccountPatterns && !namesSomething:
		return E(Invalid, "permission mode \"patterns\" needs at least one pattern")
	case r.Mode != AccountPatterns && len(r.patterns()) > 0:
		return E(Invalid, "permission mode %s can't be combined with subject patterns", r.Mode)
	case r.Mode != AccountPatterns && namesSomething:
		return E(Invalid, "permission mode %s can't be combined with presets, response limits or a private inbox", r.Mode)
	case len(r.Presets) > MaxPresets:
		return E(Invalid, "a grant may have at most %d presets", MaxPresets)
	}
	for _, p := range r.Presets {
		if _, err := ParsePreset(string(p)); err != nil {
			return err
		}
	}
	return cmp.Or(r.validatePatterns(), r.Responses.validate(), r.validateInbox())
}

func (r AccountRights) validatePatterns() error {
	for _, p := range r.patterns() {
		if subject, queue := splitQueue(p); !isGrantPattern(subject) || (hasQueue(p) && !isGrantPattern(queue)) {
			return E(Invalid,
				"invalid pattern %s: it must be one subject of up to %d characters. Any token can be * or %s, and the last can be >",
				quoteInput(p), maxAccountPatternLength, HandlePlaceholder)
		}
	}
	if queued := selectWhere(slices.Concat(r.Publish.Allow, r.Publish.Deny), hasQueue); len(queued) > 0 {
		return E(Invalid, "invalid pattern %s: it must be one subject, and only subscribe patterns can include a queue group",
			quoteInput(queued[0]))
	}
	return nil
}

// validateInbox checks the form of a private inbox, and refuses it beside a pattern that reads the inboxes of others. A deny
// could not help there, because it cannot cover all inboxes except the user's own.
func (r AccountRights) validateInbox() error {
	if r.Inbox == "" {
		return nil
	}
	if owner, isInbox := strings.CutPrefix(r.Inbox, inboxRoot); !isInbox || !isHandle(withLongestHandle(owner)) {
		return E(Invalid, "private inbox %s is refused: it must be %s", quoteInput(r.Inbox), PrivateInbox)
	}
	for _, pattern := range r.Subscribe.inAnyQueue().Allow {
		if inboxes, reads := wildcard.Intersect(widestSubscription(pattern), anyInbox); reads && !wildcard.Covers(r.Inboxes(), inboxes) {
			return E(Invalid, "a private inbox can't be combined with the subscribe pattern %s, which reads the inboxes of others",
				quoteInput(pattern))
		}
	}
	return nil
}

// isGrantPattern is isSubjectPattern for a pattern in which a token may be {handle}.
func isGrantPattern(pattern string) bool {
	isLiteral := func(token string) bool { return token == HandlePlaceholder || isLiteralToken(token) }
	return len(withLongestHandle(pattern)) <= maxAccountPatternLength && wildcard.IsValid(pattern, isLiteral)
}

// isSubjectPattern is stricter than nats-server. It refuses what is more likely a mistake: a list in one value, a placeholder,
// and a wildcard inside a token, which the server would take literally.
func isSubjectPattern(pattern string) bool {
	return len(pattern) <= maxAccountPatternLength && wildcard.IsValid(pattern, isLiteralToken)
}

func isLiteralToken(token string) bool {
	return !strings.ContainsFunc(token, func(r rune) bool { return r <= ' ' || r > '~' || strings.ContainsRune(`,;"'\{}*>`, r) })
}

// Permissions returns the patterns that these rights stand for, with those of the presets and the inbox. An unknown mode allows
// nothing. A credential has further denies, the lookup of streams and the responses: see [AccountRights.CredentialPermissions].
func (r AccountRights) Permissions() (publish, subscribe SubjectPatterns) {
	switch r.Mode {
	case AccountFull:
		return SubjectPatterns{}, SubjectPatterns{}
	case AccountSubscribeOnly: // deny JetStream's traffic, and the responses to other users
		return noSubjects(), SubjectPatterns{Deny: []string{"$JS.>", "$KV.>", "$O.>", anyInbox}}
	case AccountPatterns:
		publish, subscribe = r.Publish, r.Subscribe
		mayPublish, maySubscribe := r.impliedSubjects()
		if r.limitsPublishing() {
			publish = publish.limitedTo(mayPublish)
		}
		if r.limitsSubscribing() {
			subscribe = subscribe.limitedTo(maySubscribe)
		}
		return publish, subscribe
	}
	return noSubjects(), noSubjects()
}

// impliedSubjects returns the patterns that the presets and the private inbox allow, with repetitions.
func (r AccountRights) impliedSubjects() (publish, subscribe []string) {
	for _, p := range r.Presets {
		mayPublish, maySubscribe := p.Subjects(r.Inboxes())
		publish = append(publish, mayPublish...)
		subscribe = append(subscribe, maySubscribe...)
	}
	if r.Inbox != "" {
		subscribe = append(subscribe, r.Inboxes())
	}
	return publish, subscribe
}

// possibleResponses returns how r lets a user respond to a subject that the caller chooses.
func (r AccountRights) possibleResponses() Responses {
	allowsAll := slices.Contains(r.Publish.Allow, ">") || (len(r.Publish.Allow) == 0 && !r.limitsPublishing())
	switch {
	case r.Mode == AccountFull, r.Mode == AccountPatterns && allowsAll && len(r.Publish.Deny) == 0:
		return Responses{Max: UnlimitedResponses, TTLMillis: UnlimitedResponses}
	case r.Mode == AccountPatterns:
		return r.Responses
	}
	return Responses{}
}

// Equal reports whether r and other have the same mode, and the same patterns, presets, responses and inbox, in any order.
func (r AccountRights) Equal(other AccountRights) bool {
	hasSamePatterns := r.Publish.equal(other.Publish) && r.Subscribe.equal(other.Subscribe)
	return r.Mode == other.Mode && hasSamePatterns && areSamePatterns(r.Presets, other.Presets) && r.Responses == other.Responses &&
		r.Inbox == other.Inbox
}

// Includes reports whether a credential with r can send and receive everything that a credential with other can, on any
// nats-server. If in doubt, it returns false.
//
// It ignores that presets allow [StreamLookupSubject], because its result chooses among a user's groups, and all releases must
// make the same choice.
func (r AccountRights) Includes(other AccountRights) bool {
	if r.Mode == AccountFull || other.Mode == AccountFull { // no pattern lets a user read the traffic of backups
		return r.Mode == AccountFull
	}
	if r.possibleResponses().intersect(other.Responses) != other.Responses {
		return false
	}
	publish, subscribe := r.Permissions()
	otherPublish, otherSubscribe := other.Permissions()
	namesAsMuch := publish.includes(otherPublish) && subscribe.includes(otherSubscribe)
	if !namesAsMuch || !other.mayLeak() {
		return namesAsMuch
	}
	return !r.CredentialPermissions().deniesLeakOf(other.CredentialPermissions())
}
