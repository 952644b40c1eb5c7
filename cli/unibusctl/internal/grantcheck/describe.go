package grantcheck

import (
	"cmp"
	"slices"
	"strings"

	"unibus.internal/bus"
)

// Description says what a grant allows, whichever flags or presets it was made from.
type Description struct {
	Publish   string `json:"publish"`
	Subscribe string `json:"subscribe"`
	Streams   string `json:"streams"`

	// StreamActions has an entry for each of read, create, change, purge and delete that the grant allows on some stream.
	StreamActions map[string]StreamSet `json:"stream_actions"`
}

// StreamSet is either all streams with some exceptions, or only some.
type StreamSet struct {
	All    bool     `json:"all"`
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
func Describe(rights bus.AccountRights) Description {
	c := newClient(rights, bus.HandlePlaceholder, true)
	publish, subscribe := rights.Permissions()
	d := Description{Publish: describeSubjects(publish), Subscribe: describeSubjects(subscribe)}
	switch {
	case c.Responses.IsZero():
	case d.Publish == nothing:
		d.Publish = "only replies, to any subject that a caller chooses"
	default:
		d.Publish += "; also replies, to any subject that a caller chooses"
	}
	d.Streams, d.StreamActions = c.describeStreams()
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

func describeSubjects(p bus.SubjectPatterns) string {
	if slices.Contains(p.Deny, ">") {
		return nothing
	}
	var subjects, families []string
	for _, pattern := range p.Allow {
		switch {
		case strings.HasPrefix(pattern, "$JS."):
			families = append(families, "JetStream subjects")
		case strings.HasPrefix(pattern, "$SRV."):
			families = append(families, "service discovery")
		default:
			subjects = append(subjects, pattern)
		}
	}
	slices.Sort(families)
	text := strings.Join(append(nameQueueGroups(subjects), slices.Compact(families)...), ", ")
	if len(p.Allow) == 0 || slices.Contains(p.Allow, ">") {
		text = "everything"
	}
	if len(p.Deny) > 0 {
		text += " (except " + strings.Join(nameQueueGroups(p.Deny), ", ") + ")"
	}
	return text
}

func nameQueueGroups(patterns []string) (named []string) {
	for _, pattern := range patterns {
		if pattern == "> >" {
			named = append(named, "any queue subscription")
		} else {
			named = append(named, strings.Replace(pattern, " ", " in queue group ", 1))
		}
	}
	return named
}

func (c client) describeStreams() (string, map[string]StreamSet) {
	sets := map[string]StreamSet{}
	actionsOn := map[string][]string{}
	var targets, clauses []string
	add := func(action string, set StreamSet) {
		target := set.String()
		if target == "" {
			return
		}
		if actionsOn[target] == nil {
			targets = append(targets, target)
		}
		sets[action] = set
		actionsOn[target] = append(actionsOn[target], action)
	}
	add("read", c.readableStreams())
	add("create", c.streamsFor(createStream))
	add("change", c.streamsFor(updateStream, removeReplica))
	add("purge", c.streamsFor(purgeStream, deleteMessage))
	add("delete", c.streamsFor(deleteStream))
	for _, target := range targets {
		clauses = append(clauses, "can "+joinWithAnd(actionsOn[target])+" "+target)
	}
	if !sets["change"].All {
		if set := c.streamsFor(changeConsumer).String(); set != "" {
			clauses = append(clauses, "can manage consumers of "+set)
		}
		if c.onDataSubjects().publishes(">") == Yes {
			clauses = append(clauses, "can write to streams by publishing")
		}
	}
	if readsAll := sets["read"].All && len(sets["read"].Except) == 0; !readsAll && c.overhearsReplies() == Yes {
		clauses = append(clauses, "can see what other clients read from any stream")
	}
	return cmp.Or(strings.Join(clauses, "; "), "can't fetch, change or delete stored messages"), sets
}

func (c client) readableStreams() StreamSet {
	if c.getsReplies() == No {
		return StreamSet{}
	}
	return c.streamsFor(getMessage, getDirectly, createConsumer, takeSnapshot, readSome)
}

// streamsFor returns the streams on which the client may request any of the operations. A stream can only differ from the rest
// if a pattern has its name as the fifth or sixth token.
func (c client) streamsFor(operations ...operation) StreamSet {
	var names []string
	for _, pattern := range slices.Concat(c.Publish.Allow, c.Publish.Deny) {
		if tokens := strings.Split(pattern, "."); len(tokens) > 4 {
			names = append(names, tokens[4:min(len(tokens), 6)]...)
		}
	}
	slices.Sort(names)
	others := c.performs(anyToken, operations...)
	names = slices.DeleteFunc(slices.Compact(names), func(name string) bool {
		return name == "*" || name == ">" || c.performs(name, operations...) == others
	})
	if others == Yes {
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

// OpenDirection returns "publish" or "subscribe" with a warning, if the grant has no rule for that direction but restricts the
// other. Allowing > shows that this is intended. Denying just a few subjects for publishing doesn't suggest any limit on reading.
func OpenDirection(rights bus.AccountRights) (direction, warning string) {
	publish, subscribe := rights.Permissions()
	isNarrow := func(p bus.SubjectPatterns) bool {
		return !slices.Contains(allowedSubjects(p), ">") || slices.Contains(p.Deny, ">")
	}
	switch {
	case publish.IsZero() && (isNarrow(subscribe) || len(subscribe.Deny) > 0):
		return "publish", "only subscribing is restricted, so the user can still publish to every subject and delete any stream"
	case subscribe.IsZero() && isNarrow(publish):
		return "subscribe", "only publishing is restricted, so the user can still subscribe to every subject, including other clients' replies"
	}
	return "", ""
}

// WiderVerb returns Read for a subscription and Write for a message. ok says that, even if the server rejects use, the grant may
// achieve the same through JetStream.
func WiderVerb(rights bus.AccountRights, use bus.SubjectUse) (verb Verb, ok bool) {
	c := newClient(rights, bus.HandlePlaceholder, true)
	switch {
	case use.Queue != "", strings.HasPrefix(use.Subject, "$JS."), strings.HasPrefix(use.Subject, "_INBOX"):
		return "", false
	case use.Publish:
		return Write, c.redirects() != No
	}
	return Read, c.readableStreams().String() != "" || c.overhearsReplies() == Yes || min(c.redirects(), c.getsReplies()) != No
}
