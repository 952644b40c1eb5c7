package accessfile

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/wildcard"
	"unibus.internal/cli/unibusctl/internal/access/grantcheck"
)

// parseQuestion parses a test from the access file that asks what user can do in an account, and returns t with its
// fields filled in. words is a phrase such as "can read orders.> in shop" or "cannot delete stream ORDERS in shop". The
// caller must have checked that the second word is read, write or delete.
func (t Test) parseQuestion(user string, words []string) (Test, error) {
	t.Verb = grantcheck.Verb(words[1])
	t.Allowed = words[0] == "can"

	isWellFormed := (t.Allowed || words[0] == "cannot") && words[len(words)-2] == "in"
	var userErr, accountErr, subjectErr error
	switch {
	case isWellFormed && len(words) == 5:
		t.Subject = words[2]
		subjectErr = t.checkSubject()
	case isWellFormed && len(words) == 6 && words[2] == "stream" && !strings.ContainsAny(words[3], ".*>/"):
		t.Stream = words[3]
	default:
		return t, fmt.Errorf("invalid test %.80q: expected %s", t.Text, testSyntax)
	}

	t.User, userErr = bus.ParseHandle(user)
	t.Account, accountErr = bus.ParseAppAccount(words[len(words)-1])
	return t, errors.Join(userErr, accountErr, subjectErr)
}

// testSyntax is the form of a test, for error messages.
const testSyntax = "USER: can|cannot publish|subscribe ROOM [TOPIC], or SUBJECT [queue GROUP] in ACCOUNT; " +
	"or can|cannot read|write|delete SUBJECT in ACCOUNT, or stream NAME in ACCOUNT"

// Test is an assertion in an access file that a user can, or cannot, do something once the file is applied.
type Test struct {
	User    bus.Handle
	Allowed bool
	Publish bool // false: subscribe

	Room  bus.RoomID // empty in a test of an account
	Topic string     // empty: any topic

	Account bus.AppAccount // empty in a test of a room
	Subject string
	Queue   string // the queue group of a subscription, if it has one

	Verb   grantcheck.Verb // empty for publish and subscribe
	Stream string          // with Verb, an alternative to Subject

	Text string
	Line int
}

// Tests is the tests section of an access file. In YAML it is a list of "USER: SENTENCE" entries, or a single mapping of such
// entries.
type Tests []Test

// Rooms returns the rooms in the tests. MakePlan needs their members, even if the file has
// no other entry for these rooms.
func (t Tests) Rooms() (ids []bus.RoomID) {
	for _, one := range t {
		if one.Room != "" {
			ids = append(ids, one.Room)
		}
	}
	return ids
}

// MentionAccounts reports whether any of the tests is about an application account.
func (t Tests) MentionAccounts() bool {
	return slices.ContainsFunc(t, func(one Test) bool { return one.Account != "" })
}

// UnmarshalYAML parses the tests section of an access file. The section is a mapping, or a list of mappings, from a
// username to one sentence or a list of sentences.
func (t *Tests) UnmarshalYAML(n *yaml.Node) error {
	mappings := []*yaml.Node{n}
	if n.Kind == yaml.SequenceNode {
		mappings = n.Content
	}

	for _, mapping := range mappings {
		if mapping.Kind != yaml.MappingNode {
			return fmt.Errorf("line %d: invalid test: expected %s", mapping.Line, testSyntax)
		}

		// A mapping's Content alternates between keys (usernames) and values.
		for i := 0; i < len(mapping.Content); i += 2 {
			sentences := []*yaml.Node{mapping.Content[i+1]}
			if sentences[0].Kind == yaml.SequenceNode {
				sentences = sentences[0].Content
			}
			for _, sentence := range sentences {
				if len(*t) == maxTests {
					return fmt.Errorf("line %d: the file has more than the limit of %d tests", sentence.Line, maxTests)
				}
				test, err := parseTest(mapping.Content[i].Value, sentence.Value)
				if err != nil {
					return fmt.Errorf("line %d: %w", sentence.Line, err)
				}
				test.Line = sentence.Line
				*t = append(*t, test)
			}
		}
	}
	return nil
}

// parseTest parses one test about user, such as "can publish ops alerts" or "cannot subscribe orders.> in shop". See
// testSyntax.
func parseTest(user, sentence string) (Test, error) {
	t := Test{Text: user + ": " + sentence}
	words := strings.Fields(sentence)

	// Tests with the verbs read, write and delete have a syntax of their own.
	if len(words) > 1 && grantcheck.IsVerb(words[1]) {
		return t.parseQuestion(user, words)
	}

	// Take out the optional "queue GROUP" of "can subscribe SUBJECT queue GROUP in ACCOUNT".
	if namesQueue := len(words) == 7 && words[1] == "subscribe" && words[3] == "queue"; namesQueue {
		t.Queue = words[4]
		words = slices.Delete(words, 3, 5)
	}
	if !isTestSentence(words) {
		return t, fmt.Errorf("invalid test %.80q: expected %s", t.Text, testSyntax)
	}

	t.Allowed = words[0] == "can"
	t.Publish = words[1] == "publish"
	var userErr, targetErr, topicErr error
	t.User, userErr = bus.ParseHandle(user)

	// Five words are a test of an account: "can publish SUBJECT in ACCOUNT".
	if len(words) == 5 {
		t.Subject = words[2]
		t.Account, targetErr = bus.ParseAppAccount(words[4])
		return t, errors.Join(userErr, targetErr, t.checkSubject())
	}

	// Anything else is a test of a room: "can publish ROOM [TOPIC]".
	t.Room, targetErr = bus.ParseRoomID(words[2])
	looksLikeSubject := strings.ContainsAny(words[2], ".*>") && wildcard.IsValid(words[2], func(string) bool { return true })
	if targetErr != nil && looksLikeSubject {
		targetErr = fmt.Errorf("invalid test %.80q: the room name is invalid; for a subject, write SUBJECT in ACCOUNT", t.Text)
	}
	if len(words) == 4 {
		t.Topic, topicErr = bus.ParseTopic(words[3])
	}
	return t, errors.Join(userErr, targetErr, topicErr)
}

// isTestSentence reports whether words have the form of testSyntax.
func isTestSentence(words []string) bool {
	namesRoom := len(words) == 3 || len(words) == 4
	namesAccount := len(words) == 5 && words[3] == "in"
	if !namesRoom && !namesAccount {
		return false
	}
	hasVerdict := words[0] == "can" || words[0] == "cannot"
	hasAction := words[1] == "publish" || words[1] == "subscribe"
	return hasVerdict && hasAction
}

// checkSubject rejects a test's subject or queue group that is probably a mistake, because "cannot" would pass for it
// and prove nothing.
func (t Test) checkSubject() error {
	isLiteral := func(token string) bool { return !strings.ContainsAny(token, `*>,"'{}`) }
	switch {
	case !wildcard.IsValid(t.Subject, isLiteral):
		return fmt.Errorf("invalid test %.80q: it needs one subject, with * only as a whole token and > only as the last token", t.Text)
	case t.Queue != "" && !wildcard.IsValid(t.Queue, isLiteral):
		return fmt.Errorf("invalid test %.80q: the queue group must be a single valid name", t.Text)
	case t.Publish && strings.ContainsAny(t.Subject, "*>"):
		return fmt.Errorf("invalid test %.80q: you can't publish to a wildcard, so use a literal subject", t.Text)
	}
	return nil
}
