package bus

import (
	"slices"
	"strings"

	"unibus.internal/bus/wire/wildcard"
)

// TopicPermissions limits a membership to some topics of its room.
//
// It is used as a pointer, and nil allows every topic. An empty list allows no topic in that direction. A pattern consists
// of dot-separated tokens: * matches any one token, a final > matches one or more, and {handle} is the member's handle.
// A value is never modified, so records can share it.
type TopicPermissions struct {
	Subscribe []string `json:"subscribe,omitempty" doc:"The topics on which the member may receive messages and requests. An empty list allows none."`
	Publish   []string `json:"publish,omitempty" doc:"The topics on which a writer may send messages and requests. An empty list allows none."`
}

// HandlePlaceholder is the token of a topic pattern that stands for the member's handle. A handle is always one valid token.
const HandlePlaceholder = "{handle}"

// Every pattern becomes several rules in the credential of a connection, which has to fit into one NATS message.
const (
	// MaxTopicPatterns is the largest number of patterns in each list of a TopicPermissions.
	MaxTopicPatterns = 16
	// MaxTopicPatternsPerUser is the largest number of patterns in all memberships of a user.
	MaxTopicPatternsPerUser = 128

	maxTopicPatternLength = 128
)

// LimitedRole is the role that an older client sees for a membership with TopicPermissions, so that it cannot take it for a
// membership of the whole room. It is never stored, and cannot be granted.
const LimitedRole RoomRole = "limited"

// Validate returns an Invalid error if a member with this role can't have the topic permissions p, or if p has too many
// patterns or a malformed one. A nil p means no restrictions, and is always valid.
func (p *TopicPermissions) Validate(role RoomRole) error {
	switch {
	case p == nil:
		return nil
	case role == Owner:
		return E(Invalid, "an owner cannot be limited to topics, because owners can change any member's permissions")
	case !role.MayPublish() && len(p.Publish) > 0:
		return E(Invalid, "a reader cannot publish: use the writer role, or remove the publish patterns")
	case len(p.Subscribe) > MaxTopicPatterns || len(p.Publish) > MaxTopicPatterns:
		return E(Invalid, "a membership may have at most %d patterns for subscribing, and as many for publishing", MaxTopicPatterns)
	}

	for _, pattern := range slices.Concat(p.Subscribe, p.Publish) {
		if !isTopicPattern(pattern) {
			return E(Invalid,
				"invalid topic pattern %s: use a topic of up to %d characters. Any token can be *, one can be %s, and the last can be >",
				QuoteInput(pattern), maxTopicPatternLength, HandlePlaceholder)
		}
	}

	for _, pattern := range p.Subscribe {
		// nats-server may let a subscription under such a pattern receive longer topics too.
		if rest, ok := strings.CutSuffix(pattern, "*"); ok {
			return E(Invalid, "a pattern for subscribing cannot end in *, because NATS then also allows longer topics: write %s",
				QuoteInput(rest+">"))
		}
	}
	return nil
}

// isTopicPattern reports whether pattern is a valid topic pattern, in which one token may be {handle}.
func isTopicPattern(pattern string) bool {
	tokens := strings.Split(pattern, ".")
	if i := slices.Index(tokens, HandlePlaceholder); i >= 0 { // a second placeholder stays, and fails validation
		tokens[i] = "*"
	}
	return len(pattern) <= maxTopicPatternLength && wildcard.IsTopicPattern(strings.Join(tokens, "."))
}

// Equal reports whether both have the same patterns, in any order.
func (p *TopicPermissions) Equal(other *TopicPermissions) bool {
	if p == nil || other == nil {
		return p == other
	}
	return areSamePatterns(p.Subscribe, other.Subscribe) && areSamePatterns(p.Publish, other.Publish)
}

// String describes the permissions, as in "subscribe cmd.{handle}.> cmd.all.>, publish status.{handle}.>".
func (p *TopicPermissions) String() string {
	if p == nil {
		return "all topics"
	}

	var parts []string
	if len(p.Subscribe) > 0 {
		parts = append(parts, "subscribe "+strings.Join(p.Subscribe, " "))
	}
	if len(p.Publish) > 0 {
		parts = append(parts, "publish "+strings.Join(p.Publish, " "))
	}

	if len(parts) == 0 {
		return "no topics"
	}
	return strings.Join(parts, ", ")
}

// Expand returns a copy of p in which the {handle} placeholder is replaced with the username h. It returns nil if p is
// nil.
func (p *TopicPermissions) Expand(h Handle) *TopicPermissions {
	if p == nil {
		return nil
	}

	expand := func(patterns []string) []string {
		out := make([]string, len(patterns))
		for i, pattern := range patterns {
			out[i] = strings.ReplaceAll(pattern, HandlePlaceholder, string(h))
		}
		return out
	}
	return &TopicPermissions{Subscribe: expand(p.Subscribe), Publish: expand(p.Publish)}
}

// MaySubscribe reports whether one pattern allows reading every topic that filter matches. filter is a topic, and may
// have wildcards. Call Expand first.
func (p *TopicPermissions) MaySubscribe(filter string) bool {
	return p == nil || wildcard.AnyCovers(p.Subscribe, filter)
}

// MayPublish reports whether a pattern allows publishing on topic. It does not check the member's role. Call Expand first.
func (p *TopicPermissions) MayPublish(topic string) bool {
	return p == nil || wildcard.AnyCovers(p.Publish, topic)
}

// Includes reports whether p allows everything that other allows.
func (p *TopicPermissions) Includes(other *TopicPermissions) bool {
	if p == nil || other == nil {
		return p == nil
	}
	return !slices.ContainsFunc(other.Subscribe, func(s string) bool { return !p.MaySubscribe(s) }) &&
		!slices.ContainsFunc(other.Publish, func(s string) bool { return !p.MayPublish(s) })
}

// Readable narrows filter to the topics that the member may read. The result is a list of filters, of which none covers
// another, although two may overlap. Call Expand first.
func (p *TopicPermissions) Readable(filter string) (filters []string) {
	if p == nil {
		return []string{filter}
	}
	return wildcard.IntersectEach(p.Subscribe, filter)
}
