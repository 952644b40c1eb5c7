package access

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/grantcheck"
)

// This file handles the tests with the verbs read, write and delete.

// StreamReader returns what the caller can see of an account's streams, for questions about these subjects.
type StreamReader func(ctx context.Context, account bus.AppAccountInfo, hasAllNodes bool, subjects ...string) grantcheck.Streams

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
		return t, fmt.Errorf("invalid test %.80q: expected %s", t.text, testSyntax)
	}

	t.User, userErr = bus.ParseHandle(user)
	t.Account, accountErr = bus.ParseAppAccount(words[len(words)-1])
	return t, errors.Join(userErr, accountErr, subjectErr)
}

// readTestedStreams loads what is needed to evaluate the tests in an access file that ask whether a user can read,
// write or delete stored messages. The answers depend on the account's streams, so it fetches those with read, and
// stores them in s.Streams. It connects only to the accounts that have such a test.
func (s *State) readTestedStreams(ctx context.Context, read StreamReader, tests Tests) {
	// Collect the accounts, and the subjects that are asked about in each. A test that names a stream has an empty
	// Subject, but appending that still adds its account to the map.
	subjectsByAccount := map[bus.AppAccount][]string{}
	for _, t := range tests {
		if t.Verb != "" { // publish and subscribe tests have no Verb, and don't depend on streams
			subjectsByAccount[t.Account] = append(subjectsByAccount[t.Account], t.Subject)
		}
	}

	s.Streams = map[bus.AppAccount]grantcheck.Streams{}
	for name := range subjectsByAccount {
		account, isDeclared := s.DeclaredAccounts[name]
		account.Name = name // in case the cluster doesn't list the account

		// Tell read whether it can rely on account being complete. That needs an answer from every node.
		s.Streams[name] = read(ctx, account, isDeclared && s.didAllNodesAnswer, subjectsByAccount[name]...)
	}
}

// runQuestionTest runs an assertion from the access file, such as that a user "can read orders.> in shop". The verb is
// read, write or delete. It checks the user's planned permissions against the streams that exist now, and records a
// problem if the test fails.
func (p *planner) runQuestionTest(t Test) {
	account, streams := p.DeclaredAccounts[t.Account], p.Streams[t.Account]
	account.Name = t.Account
	inquiry, err := grantcheck.NewInquiry(account, streams, grantcheck.Question{Verb: t.Verb, Subject: t.Subject, Stream: t.Stream})
	if err != nil {
		p.addTestProblem(t, "fails: "+err.Error())
		return
	}

	var answer grantcheck.Answer // "no", unless the user will have access to the account
	permissions, hasGrant := p.plannedPermissions(t.Account, t.User)
	if hasGrant && !p.isLockedOut(t.User) {
		answer = inquiry.Answer(t.User, permissions)
	}

	// t.Allowed is the expected outcome, and answer.How describes the way in which the user has access. "Possibly"
	// proves neither "can" nor "cannot", so it fails both kinds of test.
	switch {
	case answer.Verdict == grantcheck.Possibly && streams.Problem != nil:
		p.addTestProblem(t, fmt.Sprintf("fails: %s possibly can, by %s (can't read all stream settings: %v)",
			t.User, answer.How, streams.Problem))
	case answer.Verdict == grantcheck.Possibly:
		p.addTestProblem(t, fmt.Sprintf("fails: %s possibly can, by %s", t.User, answer.How))
	case answer.Verdict == grantcheck.Yes && !t.Allowed:
		p.addTestProblem(t, fmt.Sprintf("fails: %s can, by %s", t.User, answer.How))
	case answer.Verdict == grantcheck.No && t.Allowed:
		p.addTestProblem(t, "fails")
	case !t.Allowed && hasGrant && t.Verb != grantcheck.Write && !inquiry.IsStored(): // passes, but perhaps only because there is nothing to read or delete yet
		p.addNote("the test %q passes, but no stream stores %s yet, so check again if you add one", t.text, t.Subject)
	}
}

// noteAccessThroughStreams adds a note to a passing "cannot publish" or "cannot subscribe" test, if the user may still
// reach the messages through JetStream.
func (p *planner) noteAccessThroughStreams(t Test, rights bus.AccountRights) {
	if verb, ok := grantcheck.WiderVerb(rights, bus.SubjectUse{Publish: t.Publish, Subject: t.Subject, Queue: t.Queue}); ok {
		p.addNote("the test %q passes, but doesn't cover JetStream. To include it, write: cannot %s %s in %s", t.text, verb, t.Subject, t.Account)
	}
}
