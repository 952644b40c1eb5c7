package access

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/wildcard"
	"unibus.internal/cli/unibusctl/internal/grantcheck"
	"unibus.internal/internal/control/natsperm"
)

// This file has the section tests of an access file.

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

	text string
	line int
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

func (t Tests) mentionAccounts() bool {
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
				test, err := parseTest(mapping.Content[i].Value, sentence.Value)
				if err != nil {
					return fmt.Errorf("line %d: %w", sentence.Line, err)
				}
				test.line = sentence.Line
				*t = append(*t, test)
			}
		}
	}
	return nil
}

// parseTest parses one test about user, such as "can publish ops alerts" or "cannot subscribe orders.> in shop". See
// testSyntax.
func parseTest(user, sentence string) (Test, error) {
	t := Test{text: user + ": " + sentence}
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
		return t, fmt.Errorf("invalid test %.80q: expected %s", t.text, testSyntax)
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
		targetErr = fmt.Errorf("invalid test %.80q: the room name is invalid; for a subject, write SUBJECT in ACCOUNT", t.text)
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
		return fmt.Errorf("invalid test %.80q: it needs one subject, with * only as a whole token and > only as the last token", t.text)
	case t.Queue != "" && !wildcard.IsValid(t.Queue, isLiteral):
		return fmt.Errorf("invalid test %.80q: the queue group must be a single valid name", t.text)
	case t.Publish && strings.ContainsAny(t.Subject, "*>"):
		return fmt.Errorf("invalid test %.80q: you can't publish to a wildcard, so use a literal subject", t.text)
	}
	return nil
}

// runFileTests checks the tests of the file against the planned state.
func (p *planner) runFileTests() {
	for _, t := range p.file.Tests {
		if t.Account != "" {
			p.runAccountTest(t)
		} else {
			p.runRoomTest(t)
		}
	}
}

// runRoomTest checks a test about a room against the role and topic permissions that the user has once the file is
// applied. It records a problem if the test fails.
func (p *planner) runRoomTest(t Test) {
	_, exists := p.rooms[t.Room]
	_, isInFile := p.file.Rooms[t.Room]
	hasRoom := exists || isInFile
	if !hasRoom || !p.knowsUser(t.User) {
		p.addTestProblem(t, "names a user or a room that does not exist"+cmp.Or(p.suggestRoom(t.Room), p.suggestUser(t.User)))
		return
	}

	role := p.roles[t.Room][t.User]
	roleAllows := role.Rank() > 0 && !p.isLockedOut(t.User) // a non-member has rank 0
	if t.Publish {
		roleAllows = roleAllows && role.MayPublish()
	}
	if isAllowed := roleAllows && p.allowsTopic(t); isAllowed != t.Allowed {
		p.addTestProblem(t, "fails")
	}
}

// runAccountTest checks a test about an application account against the permissions that the user has once the file is
// applied. It decides as "acl can-i" does, and records a problem if the test fails.
func (p *planner) runAccountTest(t Test) {
	if !p.knowsAccount(t.Account) || !p.knowsUser(t.User) {
		p.addTestProblem(t, "names a user or an account that does not exist"+
			cmp.Or(suggestName(t.Account, p.DeclaredAccounts), p.suggestUser(t.User)))
		return
	}
	if warning := grantcheck.ForeignWildcardWarning(t.Subject); warning != "" {
		p.addNote("WARNING: the test %q: %s", t.text, warning)
	}
	if t.Verb != "" { // a test with read, write or delete
		p.runQuestionTest(t)
		return
	}

	permissions, hasGrant := p.plannedPermissions(t.Account, t.User)
	if !hasGrant || p.isLockedOut(t.User) {
		if t.Allowed {
			p.addTestProblem(t, fmt.Sprintf("fails: %s would have no access to account %s", t.User, t.Account))
		}
		return
	}

	decision := natsperm.DecideIn(natsperm.ForCredential(permissions), p.DeclaredAccounts[t.Account],
		bus.SubjectUse{Publish: t.Publish, Subject: t.Subject, Queue: t.Queue})

	// A "cannot subscribe" test is meant to prove that messages are private. So it also fails if a wider subscription
	// would get them, even though the server rejects the subscription in the test.
	isExposed := !t.Allowed && decision.ReceivedThrough != ""
	if decision.Allowed != t.Allowed || isExposed {
		verdict := map[bool]string{true: "accepts", false: "refuses"}[decision.Allowed]
		p.addTestProblem(t, strings.Join(append([]string{"fails: the server " + verdict + " it"}, natsperm.Remarks(decision)...), ", "))
	} else if !t.Allowed {
		p.noteAccessThroughStreams(t, permissions)
	}
}

func (p *planner) addTestProblem(t Test, what string) {
	p.addProblem("%sthe test %q %s", p.file.source.atLine(t.line), t.text, what)
}

func (p *planner) knowsUser(username bus.Handle) bool {
	_, isInFile := p.file.Users[username]
	_, isInvited := p.keepsOpenInvite[username]
	return isInFile || isInvited || p.users[username].Handle != ""
}

// knowsAccount reports whether an account exists. If the servers have not said which accounts they have, it
// assumes that it does.
func (p *planner) knowsAccount(name bus.AppAccount) bool {
	_, isDeclared := p.DeclaredAccounts[name]
	return isDeclared || p.DeclaredAccounts == nil
}

// isLockedOut reports whether a user has no access at all once the file is applied.
func (p *planner) isLockedOut(username bus.Handle) bool {
	status := p.file.Users[username].Status
	return p.lacksAccess[username] || status == bus.Suspended || status == bus.Revoked
}

// plannedPermissions returns the permissions that a user has in an account once the file is applied. hasGrant is false
// if the user will have no grant for the account.
func (p *planner) plannedPermissions(account bus.AppAccount, username bus.Handle) (_ bus.AccountRights, hasGrant bool) {
	if _, isUser := p.users[username]; !isUser { // not a user yet: use what they get on joining, from an invite or else from the file
		if rights, isInvited := p.keptInvitePermissions(account, username); isInvited {
			return rights, true
		}
		entry, isListed := p.file.Accounts[account].Users[username] // the file's entry for the user in this account
		want, hasExpired, _ := entry.grantAt(username, p.Now)       // planGrant reports the entry's mistakes
		return want.AccountRights, isListed && !hasExpired
	}

	key := grantKey{account, username}
	if planned, isChanged := p.changedGrants[key]; isChanged {
		if planned == nil {
			return bus.AccountRights{}, false
		}
		return planned.AccountRights, true
	}
	current, hasGrant := p.currentGrants[key]
	return current.AccountRights, hasGrant
}
