package grantcheck

import (
	"cmp"
	"slices"
	"strings"

	"unibus.internal/bus"
)

// Description says what a grant allows, whichever flags or presets it was made from.
type Description struct {
	Publish   string `json:"publish" doc:"Text for people to read, like subscribe and streams. The wording may change."`
	Subscribe string `json:"subscribe"`
	Streams   string `json:"streams"`

	// StreamActions has an entry for each of read, create, change, purge and delete that the grant allows on some stream.
	StreamActions map[string]StreamSet `json:"stream_actions" doc:"An entry for each of read, create, change, purge and delete that the user may request through the JetStream API."`
}

// StreamSet is either all streams with some exceptions, or only some.
type StreamSet struct {
	All    bool     `json:"all" doc:"True if the action is allowed on all streams other than those in except. Otherwise, it is allowed on those in only."`
	Except []string `json:"except,omitempty"`
	Only   []string `json:"only,omitempty"`
}

// String returns the set in words, or "" if it is empty.
func (s StreamSet) String() string {
	switch {
	case !s.All:
		return strings.Join(s.Only, ", ")
	case len(s.Except) > 0:
		return "all streams except " + strings.Join(s.Except, ", ")
	}
	return "all streams"
}

// Describe summarises a grant. It doesn't depend on which streams exist.
func Describe(permissions bus.AccountRights) Description {
	c := newClient(permissions, bus.HandlePlaceholder, true /* strictWildcards */)
	publish, subscribe := permissions.Permissions()
	d := Description{Publish: describeSubjects(publish), Subscribe: describeSubjects(subscribe)}

	switch {
	case c.Responses.IsZero(): // the grant has no response permission
	case d.Publish == nothing:
		d.Publish = "only replies, to any subject that a caller chooses"
	default:
		d.Publish += "; also replies, to any subject that a caller chooses"
	}

	d.Streams, d.StreamActions = c.describeStreams(c.usableSharedConsumers(permissions))
	return d
}

// DescribeByAccount describes each of a user's grants.
func DescribeByAccount(grants []bus.GrantInfo) map[bus.AppAccount]Description {
	all := map[bus.AppAccount]Description{}
	for _, g := range grants {
		all[g.Account] = Describe(g.AccountRights)
	}
	return all
}

const nothing = "nothing"

// describeSubjects describes the publish or subscribe permissions p in words, such as "orders.>, JetStream subjects
// (except orders.secret)".
func describeSubjects(p bus.SubjectPatterns) string {
	if slices.Contains(p.Deny, ">") {
		return nothing
	}

	// System subjects are summarised by kind instead of being listed.
	var subjects, systemKinds []string
	for _, pattern := range p.Allow {
		switch {
		case strings.HasPrefix(pattern, "$JS."):
			systemKinds = append(systemKinds, "JetStream subjects")
		case strings.HasPrefix(pattern, "$SRV."):
			systemKinds = append(systemKinds, "service discovery")
		default:
			subjects = append(subjects, pattern)
		}
	}

	slices.Sort(systemKinds)
	text := strings.Join(append(spellOutQueueGroups(subjects), slices.Compact(systemKinds)...), ", ")
	if len(p.Allow) == 0 || slices.Contains(p.Allow, ">") {
		text = "everything"
	}
	if len(p.Deny) > 0 {
		text += " (except " + strings.Join(spellOutQueueGroups(p.Deny), ", ") + ")"
	}
	return text
}

// spellOutQueueGroups rewrites each pattern of the form "SUBJECT QUEUE" in words, and leaves the other patterns as they
// are.
func spellOutQueueGroups(patterns []string) (descriptions []string) {
	for _, pattern := range patterns {
		if pattern == "> >" {
			descriptions = append(descriptions, "any queue subscription")
		} else {
			descriptions = append(descriptions, strings.Replace(pattern, " ", " in queue group ", 1))
		}
	}
	return descriptions
}

// describeStreams returns a sentence about what the client can do with streams, and the streams that each action (such
// as "read") is allowed on. sharedConsumers are the consumers of other accounts that the client can read.
func (c client) describeStreams(sharedConsumers []string) (string, map[string]StreamSet) {
	// Group the actions that apply to the same streams, to get clauses such as "can read and purge ORDERS".
	streamsByAction := map[string]StreamSet{}
	actionsByTarget := map[string][]string{}
	var targets, clauses []string
	add := func(action string, set StreamSet) {
		target := set.String()
		if target == "" {
			return
		}
		if actionsByTarget[target] == nil {
			targets = append(targets, target)
		}
		streamsByAction[action] = set
		actionsByTarget[target] = append(actionsByTarget[target], action)
	}

	add("read", c.readableStreams())
	add("create", c.streamsFor(createStream))
	add("change", c.streamsFor(updateStream, removeReplica))
	add("purge", c.streamsFor(purgeStream, deleteMessage))
	add("delete", c.streamsFor(deleteStream))

	for _, target := range targets {
		clauses = append(clauses, "can "+joinWithAnd(actionsByTarget[target])+" "+target)
	}

	if len(sharedConsumers) > 0 {
		clauses = append(clauses, "can read the shared consumer "+joinWithAnd(sharedConsumers))
	}

	// Mention the lesser ways to change a stream only if the client can't change all streams anyway.
	if !streamsByAction["change"].All {
		if set := c.streamsFor(changeConsumer).String(); set != "" {
			clauses = append(clauses, "can manage consumers of "+set)
		}

		// Streams store ordinary subjects, so leave replies and API calls out of the question.
		if c.withoutAPIOrInboxes().canPublish(">") == Yes {
			clauses = append(clauses, "can write to a stream only by publishing to a subject that it stores")
		}
	}

	// Replies contain the messages that other clients fetch. Seeing them adds nothing if the client can read every
	// stream.
	readsAll := streamsByAction["read"].All && len(streamsByAction["read"].Except) == 0
	if !readsAll && c.canOverhearReplies() == Yes {
		clauses = append(clauses, "can see what other clients read from any stream")
	}
	if !readsAll && c.canGetReplies() != No && c.canPublish(ackSubjects(anyToken, anyToken)...) == Yes {
		clauses = append(clauses, "can fetch from any pull consumer with the acknowledgement +NXT")
	}
	return cmp.Or(strings.Join(clauses, "; "), "can't fetch, change or delete stored messages"), streamsByAction
}

// usableSharedConsumers returns the targets of the consume-shared presets that no deny rule keeps the client from reading.
func (c client) usableSharedConsumers(permissions bus.AccountRights) []string {
	return slices.DeleteFunc(permissions.SharedConsumers(), func(target string) bool {
		exporter, name, _ := strings.Cut(target, "/")
		stream, consumer, _ := strings.Cut(name, "/")
		pull := bus.AppShare{From: bus.AppAccount(exporter)}.APIPrefix() + "." + pullEndpoint(stream, consumer)
		return c.canPublish(pull) == No || c.canGetReplies() == No
	})
}

func (c client) readableStreams() StreamSet {
	if c.canGetReplies() == No {
		return StreamSet{}
	}
	return c.streamsFor(getMessage, getDirectly, createConsumer, takeSnapshot, readSome)
}

// streamsFor returns the streams on which the client may request any of the operations, going by its permissions alone.
// The result is either a list of streams, or "all streams" with a list of exceptions.
func (c client) streamsFor(operations ...operation) StreamSet {
	// Collect the stream names that the permissions mention. In a JetStream API subject, the name is the fifth token
	// ($JS.API.STREAM.INFO.orders) or the sixth ($JS.API.STREAM.MSG.GET.orders). Take both, since a token that isn't a
	// stream's name is dropped below.
	var names []string
	for _, pattern := range slices.Concat(c.Publish.Allow, c.Publish.Deny) {
		if tokens := strings.Split(pattern, "."); len(tokens) > 4 {
			names = append(names, tokens[4:min(len(tokens), 6)]...) // the fifth token, and the sixth if there is one
		}
	}
	slices.Sort(names)

	// All other streams get the same answer. Find it with anyToken, a name that no permission mentions. Then keep only
	// the names that get a different answer.
	verdictForOthers := c.canPerform(anyToken, operations...)
	names = slices.DeleteFunc(slices.Compact(names), func(name string) bool {
		return name == "*" || name == ">" || c.canPerform(name, operations...) == verdictForOthers
	})

	if verdictForOthers == Yes {
		return StreamSet{All: true, Except: names}
	}
	return StreamSet{Only: names}
}

func joinWithAnd(words []string) string {
	last := len(words) - 1
	if last == 0 {
		return words[0]
	}
	return strings.Join(words[:last], ", ") + " and " + words[last]
}

// OpenDirection detects a grant that restricts only one of publishing and subscribing. It returns the unrestricted
// direction ("publish" or "subscribe") and a warning, or empty strings. A direction that explicitly allows > gets no
// warning, because that shows that it is meant to be open.
func OpenDirection(permissions bus.AccountRights) (direction, warning string) {
	publish, subscribe := permissions.Permissions()

	// isMostlyRestricted reports whether p allows only some subjects, or none, rather than everything but a few.
	isMostlyRestricted := func(p bus.SubjectPatterns) bool {
		return !slices.Contains(allowedSubjects(p), ">") || slices.Contains(p.Deny, ">")
	}

	// A direction without any rules (IsZero) is unrestricted. Denying a few subjects for subscribing is enough for a
	// warning. Denying a few for publishing is not, because that doesn't suggest any limit on reading.
	switch {
	case publish.IsZero() && (isMostlyRestricted(subscribe) || len(subscribe.Deny) > 0):
		return "publish", "only subscribing is restricted, so the user can still publish to every subject and delete any stream"
	case subscribe.IsZero() && isMostlyRestricted(publish):
		return "subscribe", "only publishing is restricted, so the user can still subscribe to every subject, including other clients' replies"
	}
	return "", ""
}

// WiderVerb tells whether the answer to a narrow question about permissions could mislead. A user who may not subscribe
// to "orders.new" might still read those messages from a stream, for example.
//
// use is the plain subscribe or publish that was asked about. verb is the broader action to check as well: Read for a
// subscribe, and Write for a publish. isWorthAsking is true if the permissions may offer such a way through JetStream.
func WiderVerb(permissions bus.AccountRights, use bus.SubjectUse) (verb Verb, isWorthAsking bool) {
	c := newClient(permissions, bus.HandlePlaceholder /* any user */, true /* strictWildcards */)
	switch {
	case use.Queue != "", strings.HasPrefix(use.Subject, "$JS."), strings.HasPrefix(use.Subject, "_INBOX"):
		// There is no broader question for queue subscriptions, API calls and replies.
		return "", false
	case use.Publish: // the client's own stream, here or at a site, could republish messages to the subject
		return Write, max(c.canSetUpCapturingStream(), c.canPerformAtSite(createStream, updateStream)) != No
	}

	// There are four indirect ways to read. A Verdict is No, Possibly or Yes, and min returns the weaker of two.
	return Read, c.readableStreams().String() != "" || // it can read some stream
		c.canOverhearReplies() == Yes || // it can see the messages that other clients fetch
		min(c.canPublish("$JS.ACK.>"), c.canGetReplies()) != No || // it can fetch with the acknowledgement +NXT
		min(max(c.canSetUpCapturingStream(), c.canPerformAtSite(createStream, updateStream)), c.canGetReplies()) != No // it can copy the messages
}
