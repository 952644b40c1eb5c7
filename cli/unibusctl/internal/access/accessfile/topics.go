package accessfile

import (
	"slices"
	"strings"

	"unibus.internal/bus"
)

// This file has the topic permissions of the memberships in an access file.

// parseTopics sets m's topic permissions from the text that follows the roles of a membership: "subscribe PATTERN...,
// publish PATTERN...", either of the two, "no topics", or "all topics".
func (m *Membership) parseTopics(s string) (err error) {
	topics := new(bus.TopicPermissions)
	switch strings.Join(strings.Fields(s), " ") {
	case "all topics":
		m.AllTopics = true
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
	m.Topics = topics
	if err := topics.Validate(m.Role); err != nil || m.Afterwards == "" {
		return err
	}
	if !m.Afterwards.MayPublish() && len(topics.Publish) > 0 {
		return bus.E(bus.Invalid, "`then reader` would leave this member with publish patterns, but a reader cannot publish. Both "+
			"roles share one list of topics, so remove `then reader`, and change the entry to `reader` when the time comes")
	}
	return topics.Validate(m.Afterwards)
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

// FormatTopics returns topic permissions as parseTopics reads them.
func FormatTopics(topics *bus.TopicPermissions) string {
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

// SpecifiesTopics reports whether m sets the member's topics, rather than keeping them.
func (m Membership) SpecifiesTopics() bool { return m.Topics != nil || m.AllTopics }
