package bus

import (
	"slices"
	"strings"

	"unibus.internal/bus/wire/lists"
	"unibus.internal/bus/wire/wildcard"
)

// AccountMode says how much a user may do in an application account.
type AccountMode string

// The access modes. A record with any other mode is invalid.
const (
	AccountFull          AccountMode = "full"           // every subject, with JetStream
	AccountSubscribeOnly AccountMode = "subscribe-only" // no publishing, and so no requests and no JetStream
	AccountPatterns      AccountMode = "patterns"       // what the patterns, presets and responses allow
)

// AccountExtended is the mode that an older client sees for permissions that it doesn't understand, so that it can't mistake
// the plain patterns for all of them: see [AccountRights.IsExtended]. It is never stored, and cannot be granted.
const AccountExtended AccountMode = "extended"

const maxAccountPatternLength = 128

// SubjectPatterns are NATS's own permissions for one direction. Without an Allow pattern every subject is allowed, and Deny
// overrules Allow. A pattern for subscribing may name a queue group after a space, as in "orders.> workers".
type SubjectPatterns struct {
	Allow []string `json:"allow,omitempty" doc:"The subject patterns that are allowed. If there are none, all subjects are allowed."`
	Deny  []string `json:"deny,omitempty" doc:"The subject patterns that are denied, even if they match allow."`
}

// IsZero reports whether p has no pattern, and so allows everything.
func (p SubjectPatterns) IsZero() bool { return len(p.Allow)+len(p.Deny) == 0 }

func (p SubjectPatterns) equal(other SubjectPatterns) bool {
	return areSamePatterns(p.Allow, other.Allow) && areSamePatterns(p.Deny, other.Deny)
}

// NoSubjects returns the patterns that allow nothing.
func NoSubjects() SubjectPatterns { return SubjectPatterns{Deny: []string{">"}} }

// AllowsByDefault reports whether p allows every subject that it does not deny. It returns false if p denies
// everything.
func (p SubjectPatterns) AllowsByDefault() bool {
	return len(p.Allow) == 0 && !slices.Contains(p.Deny, ">")
}

// withImpliedAllows returns p with implied added to its allow list. If the list is still empty, the result allows nothing,
// instead of everything.
func (p SubjectPatterns) withImpliedAllows(implied []string) SubjectPatterns {
	p.Allow = lists.Unique(slices.Concat(p.Allow, implied))
	if len(p.Allow) == 0 {
		return NoSubjects()
	}
	return p
}

// AccountRights holds a user's permissions in an application account. Patterns protect against mistakes, but do not
// isolate the users of one account: anyone who may use JetStream can make it read and write on their behalf.
//
// Presets, Responses and Inbox need the mode [AccountPatterns]. Each counts as an allow list:
// presets for both directions, responses for publishing, and an inbox for subscribing.
type AccountRights struct {
	Mode      AccountMode     `json:"mode" doc:"The kind of access to the account: unrestricted, subscribing only, or patterns (limited by the publish, subscribe and presets fields). A new subscribe-only grant is stored as patterns that also deny queue groups."`
	Publish   SubjectPatterns `json:"publish,omitzero" doc:"The subjects that the user may publish to. Only used if mode is patterns."`
	Subscribe SubjectPatterns `json:"subscribe,omitzero" doc:"The subjects that the user may subscribe to. Only used if mode is patterns."`

	Presets   []Preset  `json:"presets,omitempty" doc:"Built-in permission sets, such as read-bucket:carts for reading the key-value bucket carts. If any are set, the user may only use what they permit, plus the subjects allowed in publish and subscribe."`
	Responses Responses `json:"responses,omitzero" doc:"Lets the user reply to requests on any reply subject, like allow_responses in nats-server. Once this is set, the user can only publish other messages to subjects that are explicitly allowed."`

	// Inbox is the prefix that the user's applications must give their inboxes, or empty for the default. See
	// [PrivateInbox].
	Inbox string `json:"private_inbox,omitempty" doc:"Restricts the user to a private inbox prefix, _INBOX.{handle}, where {handle} is their username. They can't subscribe to other inboxes. This is the default for a new grant with presets, unless subscribe allows _INBOX.>."`

	// Owner needs the mode [AccountFull]. It changes nothing about the user's NATS connections.
	Owner bool `json:"owner,omitempty" doc:"True if the user is an owner of the account, who can manage its users' access, services and tokens. Only an admin can set this, and mode must be full."`
}

// IsExtended reports whether r has presets, responses, a private inbox, a queue group or {handle}.
func (r AccountRights) IsExtended() bool {
	isExtended := func(pattern string) bool { return wildcard.HasQueue(pattern) || hasPlaceholder(pattern) }
	return r.LimitsPublishing() || r.LimitsSubscribing() || slices.ContainsFunc(r.patterns(), isExtended)
}

// LimitsPublishing reports whether the user may publish only what is allowed, even without an allow list.
func (r AccountRights) LimitsPublishing() bool { return len(r.Presets) > 0 || !r.Responses.IsZero() }

// LimitsSubscribing reports whether the user may subscribe only to what is allowed, even without an allow list.
func (r AccountRights) LimitsSubscribing() bool { return len(r.Presets) > 0 || r.Inbox != "" }

func (r AccountRights) patterns() []string {
	return slices.Concat(r.Publish.Allow, r.Publish.Deny, r.Subscribe.Allow, r.Subscribe.Deny)
}

// UsesDefaultInbox reports whether a preset lets the user subscribe to _INBOX.>, and so read the replies to all
// applications.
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

// Validate returns an Invalid error if the mode is unknown or doesn't fit the other fields, or if a pattern, preset,
// response limit or private inbox is malformed.
func (r AccountRights) Validate() error {
	hasRules := len(r.patterns()) > 0 || r.IsExtended()
	switch {
	case r.Mode == AccountExtended:
		return E(Invalid,
			"can't apply mode \"extended\": it is a placeholder for permissions that an older client couldn't read, such as presets").
			WithHint("upgrade unibusctl, and export again")
	case r.Mode != AccountFull && r.Mode != AccountSubscribeOnly && r.Mode != AccountPatterns:
		return E(Invalid, "invalid permission mode %s: it must be full, subscribe-only or patterns", QuoteInput(string(r.Mode)))
	case r.Owner && r.Mode != AccountFull:
		return E(Invalid, "an owner has full access to the account, so ownership can't be combined with other permissions")
	case r.Mode == AccountPatterns && !hasRules:
		return E(Invalid, "permission mode \"patterns\" needs at least one pattern")
	case r.Mode != AccountPatterns && len(r.patterns()) > 0:
		return E(Invalid, "permission mode %s can't be combined with subject patterns", r.Mode)
	case r.Mode != AccountPatterns && hasRules:
		return E(Invalid, "permission mode %s can't be combined with presets, response limits or a private inbox", r.Mode)
	case len(r.Presets) > MaxPresets:
		return E(Invalid, "a grant may have at most %d presets", MaxPresets)
	}

	for _, p := range r.Presets {
		if _, err := ParsePreset(string(p)); err != nil {
			return err
		}
	}
	if err := r.validatePatterns(); err != nil {
		return err
	}
	if err := r.Responses.validate(); err != nil {
		return err
	}
	return r.ValidateInbox()
}

// validatePatterns checks the syntax of all allow and deny patterns. Only subscribe patterns may name a queue group.
func (r AccountRights) validatePatterns() error {
	for _, p := range r.patterns() {
		subject, queue := wildcard.SplitQueue(p)
		if !IsGrantPattern(subject) || (wildcard.HasQueue(p) && !IsGrantPattern(queue)) {
			return E(Invalid,
				"invalid pattern %s: it must be one subject of up to %d characters. Any token can be * or %s, and the last can be >",
				QuoteInput(p), maxAccountPatternLength, HandlePlaceholder)
		}
	}

	if withQueue := lists.Filter(slices.Concat(r.Publish.Allow, r.Publish.Deny), wildcard.HasQueue); len(withQueue) > 0 {
		return E(Invalid, "invalid pattern %s: it must be one subject, and only subscribe patterns can include a queue group",
			QuoteInput(withQueue[0]))
	}
	return nil
}

// ValidateInbox checks that the private inbox, if any, is well formed, and that no subscribe pattern lets the user read
// other users' inboxes. Such a pattern has to be rejected, because NATS has no way to deny all inboxes except the
// user's own.
func (r AccountRights) ValidateInbox() error {
	if r.Inbox == "" {
		return nil
	}

	// The inbox must be _INBOX. followed by a valid username. A {handle} placeholder is checked as the longest possible
	// username.
	if username, hasPrefix := strings.CutPrefix(r.Inbox, inboxRoot); !hasPrefix || !isHandle(withLongestHandle(username)) {
		return E(Invalid, "private inbox %s is refused: it must be %s", QuoteInput(r.Inbox), PrivateInbox)
	}

	for _, pattern := range r.Subscribe.IgnoringQueueGroups().Allow {
		// Check the widest subscription, because nats-server 2.15.3 accepts a.> under the pattern a.*.
		readableInboxes, readsInboxes := wildcard.Intersect(wildcard.WidestSubscription(pattern), anyInbox)
		if readsInboxes && !wildcard.Covers(r.Inboxes(), readableInboxes) {
			return E(Invalid, "a private inbox can't be combined with the subscribe pattern %s, which reads the inboxes of others",
				QuoteInput(pattern)).
				WithHint("narrow the pattern. To let presets use the shared inbox instead, where they can read all replies, allow subscribing to %s",
					SharedInbox)
		}
	}
	return nil
}

// IsGrantPattern is like isSubjectPattern, but also accepts the placeholder {handle} as a token.
func IsGrantPattern(pattern string) bool {
	isLiteral := func(token string) bool { return token == HandlePlaceholder || isLiteralToken(token) }
	return len(withLongestHandle(pattern)) <= maxAccountPatternLength && wildcard.IsValid(pattern, isLiteral)
}

// isSubjectPattern reports whether pattern is a valid subject, which may contain wildcards. It is stricter than
// nats-server, and rejects likely mistakes: a list in one value, a placeholder, and a wildcard inside a token, which
// the server would take literally.
func isSubjectPattern(pattern string) bool {
	return len(pattern) <= maxAccountPatternLength && wildcard.IsValid(pattern, isLiteralToken)
}

func isLiteralToken(token string) bool {
	return !strings.ContainsFunc(token, func(r rune) bool { return r <= ' ' || r > '~' || strings.ContainsRune(`,;"'\{}*>`, r) })
}

// Permissions expands r into NATS allow and deny patterns, including those that its presets and private inbox imply. An
// unknown mode allows nothing. For the complete permissions that a connection gets, see
// natsperm.ForCredential.
func (r AccountRights) Permissions() (publish, subscribe SubjectPatterns) {
	switch r.Mode {
	case AccountFull:
		return SubjectPatterns{}, SubjectPatterns{} // empty lists allow everything
	case AccountSubscribeOnly: // deny JetStream's traffic, and the responses to other users
		return NoSubjects(), SubjectPatterns{Deny: []string{"$JS.>", "$KV.>", "$O.>", anyInbox}}
	case AccountPatterns:
		publish, subscribe = r.Publish, r.Subscribe
		impliedPublish, impliedSubscribe := r.ImpliedSubjects()

		// An empty allow list allows everything. Presets, a response limit or a private inbox restrict a direction to
		// the explicit and implied patterns instead.
		if r.LimitsPublishing() {
			publish = publish.withImpliedAllows(impliedPublish)
		}
		if r.LimitsSubscribing() {
			subscribe = subscribe.withImpliedAllows(impliedSubscribe)
		}
		return publish, subscribe
	}
	return NoSubjects(), NoSubjects()
}

// ImpliedSubjects returns the subject patterns that r's presets (named sets of permissions, such as read-bucket:carts)
// and private inbox allow. The lists may contain duplicates.
func (r AccountRights) ImpliedSubjects() (publish, subscribe []string) {
	for _, preset := range r.Presets {
		presetPublish, presetSubscribe := preset.Subjects(r.Inboxes()) // Inboxes is the pattern of the user's reply subjects
		publish = append(publish, presetPublish...)
		subscribe = append(subscribe, presetSubscribe...)
	}
	if r.Inbox != "" {
		subscribe = append(subscribe, r.Inboxes())
	}
	return publish, subscribe
}

// Equal reports whether r and other have the same mode, ownership, patterns, presets, responses and inbox, in any order.
// An allow list of only ">" equals a missing one that allows everything, and
// [AccountRights.WithSharedAccessNamed] makes no difference.
func (r AccountRights) Equal(other AccountRights) bool {
	r, other = r.WithImplicitAllowAll().withoutSharedAccessNames(), other.WithImplicitAllowAll().withoutSharedAccessNames()
	hasSamePatterns := r.Publish.equal(other.Publish) && r.Subscribe.equal(other.Subscribe)
	return r.Mode == other.Mode && hasSamePatterns && areSamePatterns(r.Presets, other.Presets) && r.Responses == other.Responses &&
		r.Inbox == other.Inbox && r.Owner == other.Owner
}

// IgnoringQueueGroups returns p without the queue groups that its patterns may name, as in "orders.> workers". An allow
// pattern just loses its group. A deny pattern with a group is dropped, because other groups can still subscribe. So
// the result allows whatever p allows in at least one group.
func (p SubjectPatterns) IgnoringQueueGroups() SubjectPatterns {
	result := SubjectPatterns{Deny: slices.DeleteFunc(slices.Clone(p.Deny), wildcard.HasQueue)}
	for _, pattern := range p.Allow {
		subject, _ := wildcard.SplitQueue(pattern)
		result.Allow = append(result.Allow, subject)
	}
	return result
}
