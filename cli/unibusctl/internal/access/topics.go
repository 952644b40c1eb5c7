package access

import (
	"slices"
	"strings"

	"unibus.internal/bus"
)

// This file has the topic permissions of the memberships in an access file.

// parseTopics sets m's topic permissions from the text that follows the roles of a membership: "subscribe PATTERN...,
// publish PATTERN...", either of the two, "no topics", or "all topics".
func (m *membership) parseTopics(s string) (err error) {
	topics := new(bus.TopicPermissions)
	switch strings.Join(strings.Fields(s), " ") {
	case "all topics":
		m.allTopics = true
		return nil
	case "no topics": // topics stays empty
	default:
		for clause := range strings.SplitSeq(s, ",") {
			switch words := strings.Fields(clause); {
			case len(words) > 1 && words[0] == "subscribe" && topics.Subscribe == nil:
				topics.Subscribe, err = parsePatterns(words[1:])
			case len(words) > 1 && words[0] == "publish" && topics.Publish == nil:
				topics.Publish, err = parsePatterns(words[1:])
			default:
				err = bus.E(bus.Invalid, "invalid topic restriction %.80q: expected `ROLE, subscribe PATTERN..., publish PATTERN...` or `ROLE, all topics`",
					strings.TrimSpace(clause))
			}
			if err != nil {
				return err
			}
		}
	}

	// The permissions must suit the role. If that role is temporary, they must also suit the one that remains after it
	// (m.afterwards).
	m.topics = topics
	if err := topics.Validate(m.role); err != nil || m.afterwards == "" {
		return err
	}
	if !m.afterwards.MayPublish() && len(topics.Publish) > 0 {
		return bus.E(bus.Invalid, "`then reader` would leave this member with publish patterns, but a reader cannot publish. Both "+
			"roles share one list of topics, so remove `then reader`, and change the entry to `reader` when the time comes")
	}
	return topics.Validate(m.afterwards)
}

// parsePatterns parses the words of one clause. Almost any word is a valid pattern, so one that is probably a mistake must be
// in quotes.
func parsePatterns(words []string) ([]string, error) {
	patterns := make([]string, len(words))
	for i, word := range words {
		if mistake := likelyMistake(word, len(words)); mistake != "" {
			return nil, bus.E(bus.Invalid, "%s; if you meant this word as a topic pattern, write %q", mistake, word)
		}
		patterns[i] = unquotePattern(word)
	}
	return patterns, nil
}

// likelyMistake returns an explanation if word probably isn't meant as a topic pattern, such as a keyword in the wrong
// position. Otherwise it returns "". count is the number of patterns in word's clause.
func likelyMistake(word string, count int) string {
	switch strings.ToLower(word) {
	case "subscribe", "publish":
		return "a comma is missing before " + word
	case "until", "then", "through":
		return word + " belongs to the role, before the first comma"
	case "topics":
		return "`all topics` or `no topics` must stand alone after the role; the pattern for every topic is >"
	case ">":
		if count > 1 { // a lone > is valid
			return "> alone matches every topic, so a dot may be missing before it"
		}
	}
	return ""
}

func unquotePattern(word string) string {
	if len(word) > 2 && word[0] == '"' && word[len(word)-1] == '"' {
		return word[1 : len(word)-1]
	}
	return word
}

// formatTopics returns topic permissions as parseTopics reads them.
func formatTopics(topics *bus.TopicPermissions) string {
	if topics == nil {
		return topics.String()
	}
	quoted := bus.TopicPermissions{Subscribe: quotePatterns(topics.Subscribe), Publish: quotePatterns(topics.Publish)}
	return quoted.String()
}

// quotePatterns puts quotes around the patterns that parsePatterns would otherwise reject as likely mistakes.
func quotePatterns(patterns []string) []string {
	words := slices.Clone(patterns)
	for i, pattern := range patterns {
		if likelyMistake(pattern, len(patterns)) != "" {
			words[i] = `"` + pattern + `"`
		}
	}
	return words
}

func (m membership) specifiesTopics() bool { return m.topics != nil || m.allTopics }

// planTopics records the topic permissions that a user has in room r once the file is applied. If the file sets none,
// existing limits stay, because lifting them grants access.
func (p *planner) planTopics(r bus.RoomInfo, username bus.Handle, current, want membership) {
	switch {
	case want.topics != nil && r.Encrypted:
		p.addProblem("%s in %s: an encrypted room cannot have topic permissions", username, r.Room)
	case want.specifiesTopics():
		p.topics[membershipKey(r.Room, username)] = want.topics
	case current.topics != nil && want.role == bus.Owner:
		p.addProblem("%s in %s is limited to some topics, and an owner cannot be limited: write owner, all topics", username, r.Room)
	case current.topics != nil:
		p.addManualFix("%s is limited in room %s (%s), and stays so until the file says: %s, all topics", username, r.Room,
			formatTopics(current.topics), want)

		// With --prune, success means that the access matches the file.
		if p.opts.Prune {
			p.blockApply(bus.E(bus.Invalid, "%s is restricted to some topics of room %s (%s), but their entry has no topics",
				username, r.Room, formatTopics(current.topics)).
				WithHint("to keep the restriction, add these topics to the entry; to lift it, add `, all topics`"))
		}
	}
}

// allowsTopic reports whether the user's planned topic permissions allow what t asks about. t is one of the access
// file's tests, which says that a user may or may not publish or subscribe. If t has no topic, any one allowed topic is
// enough.
func (p *planner) allowsTopic(t Test) bool {
	switch topics := p.topics[membershipKey(t.Room, t.User)].Expand(t.User); {
	case topics == nil: // not limited to any topics
		return true
	case t.Publish:
		return (t.Topic == "" && len(topics.Publish) > 0) || topics.MayPublish(t.Topic)
	default:
		return (t.Topic == "" && len(topics.Subscribe) > 0) || topics.MaySubscribe(t.Topic)
	}
}
