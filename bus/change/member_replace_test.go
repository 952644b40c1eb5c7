package change_test

import (
	"testing"
	"time"

	"unibus.internal/bus"
)

// A replacement leaves nothing of a member's earlier roles, even if a group gave them.
func TestReplaceMembership(t *testing.T) {
	f := newFleet(t, 1)
	f.signInWith(cat, "leads")
	f.wantMember("ops", cat, "present owner, all topics")

	end := f.cluster.State().Now.Add(time.Hour)
	f.must(f.grant(root, "ops", cat, bus.MemberGrant{Role: bus.Writer, ExpiresAt: &end, Topics: hostTopics, Replace: true}))
	f.signInWith(cat, "leads")
	f.wantMember("ops", cat, "present writer, "+hostTopics.String())

	f.must(f.grant(root, "ops", bob, bus.MemberGrant{Role: bus.Owner, ExpiresAt: &end, Afterwards: bus.Reader, Replace: true}))
	f.wantMember("ops", bob, "present owner, all topics")

	f.cluster.SetTime(end)
	f.wantMember("ops", cat, "removed writer, "+hostTopics.String())
	f.wantMember("ops", bob, "present reader, all topics")
}

// A reader's record with publish patterns is unreadable, so no replacement may lead to one at its expiry.
func TestReplaceKeepsRecordValidAfterExpiry(t *testing.T) {
	f := newFleet(t, 1)
	end := f.cluster.State().Now.Add(time.Hour)
	grant := bus.MemberGrant{Role: bus.Writer, ExpiresAt: &end, Afterwards: bus.Reader, Topics: hostTopics, Replace: true}
	wantRefusal(t, f.grant(root, "ops", cat, grant), bus.Invalid, "a reader cannot publish")

	f.must(f.grant(root, "ops", cat, bus.MemberGrant{Role: bus.Writer, Topics: hostTopics}))
	grant.Topics = nil
	f.must(f.grant(root, "ops", cat, grant))
	f.wantMember("ops", cat, "present writer, subscribe cmd.{handle}.>")
}

// A replacement obeys the same limits on the caller as any other grant.
func TestReplaceGivesNoMoreThanCallerHas(t *testing.T) {
	f := newFleet(t, 1)
	end := f.cluster.State().Now.Add(time.Hour)
	f.must(f.grant(root, "ops", bob, bus.MemberGrant{Role: bus.Owner, ExpiresAt: &end, Replace: true}))

	withLaterRole := bus.MemberGrant{Role: bus.Owner, ExpiresAt: &end, Afterwards: bus.Writer, Replace: true}
	wantRefusal(t, f.grant(bob, "ops", bob, withLaterRole), bus.Forbidden, "cannot grant access beyond")
	wantRefusal(t, f.grant(ann, "ops", cat, withLaterRole), bus.Conflict, "an invitation can have only one role")

	withLaterRole.Afterwards = bus.Owner
	wantRefusal(t, f.grant(root, "ops", bob, withLaterRole), bus.Invalid, "must be lower")
	wantRefusal(t, f.grant(root, "ops", bob, bus.MemberGrant{Role: bus.Owner, ExpiresAt: &end, Afterwards: bus.Reader}), bus.Invalid, "replace")
}
