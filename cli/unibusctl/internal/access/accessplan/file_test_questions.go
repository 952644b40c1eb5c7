package accessplan

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
	"unibus.internal/cli/unibusctl/internal/access/grantcheck"
)

// This file handles the tests with the verbs read, write and delete.

// StreamReader returns what the caller can see of an account's streams, for questions about these subjects.
type StreamReader func(ctx context.Context, account bus.AppAccountInfo, hasAllNodes bool, subjects ...string) grantcheck.Streams

// ReadTestedStreams loads what is needed to evaluate the tests in an access file that ask whether a user can read,
// write or delete stored messages. The answers depend on the streams of the tested accounts, and of the accounts that
// they share those messages with. It fetches those with read, and stores them in s.Streams.
func (s *State) ReadTestedStreams(ctx context.Context, read StreamReader, tests accessfile.Tests) {
	// Publish and subscribe tests have no Verb, and don't depend on streams.
	tests = slices.DeleteFunc(slices.Clone(tests), func(t accessfile.Test) bool { return t.Verb == "" })
	subjectsByAccount := map[bus.AppAccount][]string{}
	for _, t := range tests {
		subjectsByAccount[t.Account] = append(subjectsByAccount[t.Account], t.Subject)
	}

	s.Streams = map[bus.AppAccount]grantcheck.Streams{}
	readOnce := func(account bus.AppAccountInfo) grantcheck.Streams {
		if _, isRead := s.Streams[account.Name]; !isRead {
			// Tell read whether it can rely on account being complete. That needs an answer from every node.
			s.Streams[account.Name] = read(ctx, account, account.Declared && s.DidAllNodesAnswer, subjectsByAccount[account.Name]...)
		}
		return s.Streams[account.Name]
	}

	// Each inquiry asks for the accounts that it needs. runQuestionTest repeats it, and reports any error.
	for _, t := range tests {
		_, _ = s.newInquiry(t, readOnce)
	}
}

// newInquiry prepares the question of a test. streamsOf supplies the streams of an account.
func (s *State) newInquiry(t accessfile.Test, streamsOf func(bus.AppAccountInfo) grantcheck.Streams) (*grantcheck.Inquiry, error) {
	cluster := grantcheck.Cluster{StreamsOf: streamsOf}
	for name, account := range s.DeclaredAccounts {
		account.Name = name
		cluster.Accounts = append(cluster.Accounts, account)
	}
	return grantcheck.NewInquiry(cluster, t.Account, grantcheck.Question{Verb: t.Verb, Subject: t.Subject, Stream: t.Stream})
}

// runQuestionTest runs an assertion from the access file, such as that a user "can read orders.> in shop". The verb is
// read, write or delete. It checks the user's planned permissions against the streams and shares that exist now, and
// records a problem if the test fails.
func (p *planner) runQuestionTest(t accessfile.Test) {
	inquiry, err := p.newInquiry(t, func(account bus.AppAccountInfo) grantcheck.Streams { return p.Streams[account.Name] })
	if err != nil {
		p.addTestProblem(t, "fails: "+err.Error())
		return
	}

	grants := p.plannedGrants(t.User)
	_, hasGrant := grants[t.Account]
	answer := inquiry.Answer(t.User, grants)

	// t.Allowed is the expected outcome. "Possibly" proves neither "can" nor "cannot", so it fails both kinds of test.
	switch {
	case answer.Verdict == grantcheck.Possibly, answer.Verdict == grantcheck.Yes && !t.Allowed:
		p.addTestProblem(t, "fails: "+describeAccess(t, answer, inquiry.Problem))
	case answer.Verdict == grantcheck.No && t.Allowed:
		p.addTestProblem(t, "fails")
	case answer.Verdict == grantcheck.No && p.DeclaredAccounts == nil && len(grants) > 0:
		p.addTestProblem(t, "can't be checked, because the servers didn't report their accounts' shares and sites. Try again")
	case !t.Allowed && hasGrant && t.Verb != grantcheck.Write && !inquiry.IsStored(): // passes, but perhaps only because there is nothing to read or delete yet
		p.addNote("the test %q passes, but no stream stores %s yet, so check again if you add one", t.Text, t.Subject)
	}
}

// describeAccess says in which way the user of a failed test has access, and for a "cannot" test, how to close that
// way. problem says why some stream settings are unknown.
func describeAccess(t accessfile.Test, answer grantcheck.Answer, problem error) string {
	text := fmt.Sprintf("%s can, by %s", t.User, answer.How)
	if answer.Verdict == grantcheck.Possibly {
		text = fmt.Sprintf("%s possibly can, by %s", t.User, answer.How)
		if problem != nil {
			text += fmt.Sprintf(" (can't read all stream settings: %v)", problem)
		}
	}

	if !t.Allowed {
		text += fmt.Sprintf(". To rule that out in account %s, %s", cmp.Or(answer.Through, t.Account), answer.Remedy)
	}
	return text
}

// plannedGrants returns the permissions that a user has in each account once the file is applied.
func (p *planner) plannedGrants(username bus.Handle) grantcheck.Grants {
	grants := grantcheck.Grants{}
	if p.isLockedOut(username) {
		return grants
	}

	// If the servers haven't listed their accounts, only the file, the grants and the invites name them.
	accounts := slices.Concat(slices.Collect(maps.Keys(p.DeclaredAccounts)), slices.Collect(maps.Keys(p.file.Accounts)))
	if p.DeclaredAccounts == nil {
		for holder := range p.permissionsByHolder() {
			accounts = append(accounts, holder.account)
		}
	}

	for _, account := range slices.Compact(slices.Sorted(slices.Values(accounts))) {
		if permissions, hasGrant := p.plannedPermissions(account, username); hasGrant {
			grants[account] = permissions
		}
	}
	return grants
}

// noteAccessThroughStreams adds a note to a passing "cannot publish" or "cannot subscribe" test, if the user may still
// reach the messages through JetStream.
func (p *planner) noteAccessThroughStreams(t accessfile.Test, rights bus.AccountRights) {
	if verb, ok := grantcheck.WiderVerb(rights, bus.SubjectUse{Publish: t.Publish, Subject: t.Subject, Queue: t.Queue}); ok {
		p.addNote("the test %q passes, but doesn't cover JetStream. To include it, write: cannot %s %s in %s", t.Text, verb, t.Subject, t.Account)
	}
}
