package access

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/grantcheck"
	"unibus.internal/internal/wildcard"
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

func (t Tests) nameAccounts() bool {
	return slices.ContainsFunc(t, func(one Test) bool { return one.Account != "" })
}

// UnmarshalYAML parses the tests of a file.
func (t *Tests) UnmarshalYAML(n *yaml.Node) error {
	pairs := []*yaml.Node{n}
	if n.Kind == yaml.SequenceNode {
		pairs = n.Content
	}
	for _, p := range pairs {
		if p.Kind != yaml.MappingNode {
			return fmt.Errorf("line %d: invalid test: expected %s", p.Line, testSyntax)
		}
		for i := 0; i < len(p.Content); i += 2 {
			sentences := []*yaml.Node{p.Content[i+1]}
			if sentences[0].Kind == yaml.SequenceNode {
				sentences = sentences[0].Content
			}
			for _, s := range sentences {
				one, err := parseTest(p.Content[i].Value, s.Value)
				if err != nil {
					return fmt.Errorf("line %d: %w", s.Line, err)
				}
				one.line = s.Line
				*t = append(*t, one)
			}
		}
	}
	return nil
}

func parseTest(user, sentence string) (Test, error) {
	t := Test{text: user + ": " + sentence}
	w := strings.Fields(sentence)
	if len(w) > 1 && grantcheck.IsVerb(w[1]) {
		return t.parseQuestion(user, w)
	}
	if namesQueue := len(w) == 7 && w[1] == "subscribe" && w[3] == "queue"; namesQueue {
		t.Queue = w[4]
		w = slices.Delete(w, 3, 5)
	}
	if !isTestSentence(w) {
		return t, fmt.Errorf("invalid test %.80q: expected %s", t.text, testSyntax)
	}
	t.Allowed = w[0] == "can"
	t.Publish = w[1] == "publish"
	var userErr, placeErr, topicErr error
	t.User, userErr = bus.ParseHandle(user)
	if len(w) == 5 {
		t.Subject = w[2]
		t.Account, placeErr = bus.ParseAppAccount(w[4])
		return t, errors.Join(userErr, placeErr, t.checkSubject())
	}
	t.Room, placeErr = bus.ParseRoomID(w[2])
	looksLikeSubject := strings.ContainsAny(w[2], ".*>") && wildcard.IsValid(w[2], func(string) bool { return true })
	if placeErr != nil && looksLikeSubject {
		placeErr = fmt.Errorf("invalid test %.80q: the room name is invalid; for a subject, write SUBJECT in ACCOUNT", t.text)
	}
	if len(w) == 4 {
		t.Topic, topicErr = bus.ParseTopic(w[3])
	}
	return t, errors.Join(userErr, placeErr, topicErr)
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

// checkSubject refuses a subject that is probably a mistake, because "cannot" would pass for it and prove nothing.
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

func (p *planner) runRoomTest(t Test) {
	_, exists := p.rooms[t.Room]
	_, planned := p.file.Rooms[t.Room]
	hasRoom := exists || planned
	if !hasRoom || !p.knowsUser(t.User) {
		p.addTestProblem(t, "names a user or a room that does not exist"+cmp.Or(p.suggestRoom(t.Room), p.suggestUser(t.User)))
		return
	}
	role := p.roles[t.Room][t.User]
	roleAllows := role.Rank() > 0 && !p.isLockedOut(t.User)
	if t.Publish {
		roleAllows = roleAllows && role.MayPublish()
	}
	if isAllowed := roleAllows && p.allowsTopic(t); isAllowed != t.Allowed {
		p.addTestProblem(t, "fails")
	}
}

// runAccountTest decides as acl can-i does. A "cannot subscribe" test is meant to prove that messages are private. So it fails
// if a wider subscription would get these messages, even if the server refuses the subscription that the test names.
func (p *planner) runAccountTest(t Test) {
	if !p.knowsAccount(t.Account) || !p.knowsUser(t.User) {
		p.addTestProblem(t, "names a user or an account that does not exist"+
			cmp.Or(suggestName(t.Account, p.DeclaredAccounts), p.suggestUser(t.User)))
		return
	}
	if t.Verb != "" {
		p.runQuestionTest(t)
		return
	}
	rights, hasGrant := p.plannedRights(t.Account, t.User)
	if !hasGrant || p.isLockedOut(t.User) {
		if t.Allowed {
			p.addTestProblem(t, fmt.Sprintf("fails: %s would have no access to account %s", t.User, t.Account))
		}
		return
	}
	d := rights.CredentialPermissions().DecideIn(p.DeclaredAccounts[t.Account], bus.SubjectUse{Publish: t.Publish, Subject: t.Subject, Queue: t.Queue})
	isExposed := !t.Allowed && d.ReceivedThrough != ""
	if d.Allowed != t.Allowed || isExposed {
		verdict := map[bool]string{true: "accepts", false: "refuses"}[d.Allowed]
		p.addTestProblem(t, strings.Join(append([]string{"fails: the server " + verdict + " it"}, d.Remarks()...), ", "))
	} else if !t.Allowed {
		p.noteAccessThroughStreams(t, rights)
	}
}

func (p *planner) addTestProblem(t Test, what string) {
	p.addProblem("%sthe test %q %s", p.file.source.atLine(t.line), t.text, what)
}

func (p *planner) knowsUser(h bus.Handle) bool {
	_, isNamed := p.file.Users[h]
	_, isInvited := p.invited[h]
	return isNamed || isInvited || p.users[h].Handle != ""
}

// knowsAccount reports whether an account exists. If the servers have not said which accounts they have, it
// assumes that it does.
func (p *planner) knowsAccount(name bus.AppAccount) bool {
	_, isDeclared := p.DeclaredAccounts[name]
	return isDeclared || p.DeclaredAccounts == nil
}

// isLockedOut reports whether a user has no access at all once the file is applied.
func (p *planner) isLockedOut(h bus.Handle) bool {
	status := p.file.Users[h].Status
	return p.noAccess[h] || status == bus.Suspended || status == bus.Revoked
}

// plannedRights returns the rights that a user's grant for an account has once the file is applied.
func (p *planner) plannedRights(name bus.AppAccount, h bus.Handle) (_ bus.AccountRights, hasGrant bool) {
	if _, isUser := p.users[h]; !isUser { // an invited user gets the grant after joining
		if rights, isInvited := p.keptInviteRights(name, h); isInvited {
			return rights, true
		}
		entry, isListed := p.file.Accounts[name].Users[h]
		want, hasEnded, _ := entry.terms(h, p.Now) // planGrant reports the entry's mistakes
		return want.AccountRights, isListed && !hasEnded
	}
	for _, g := range p.currentHoldings(h).Grants {
		if g.Account == name {
			return g.AccountRights, true
		}
	}
	return bus.AccountRights{}, false
}
