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

// A temporary owner can't get their group's higher role back by ending the permanent role that an admin gave them.
func TestReplaceDoesNotReturnMemberToGroup(t *testing.T) {
	f := newFleet(t, 1)
	f.signInWith(cat, "leads")
	end := f.cluster.State().Now.Add(time.Hour)
	f.must(f.grant(root, "ops", cat, bus.MemberGrant{Role: bus.Reader, Replace: true}))
	f.must(f.grant(root, "ops", cat, bus.MemberGrant{Role: bus.Owner, ExpiresAt: &end}))
	f.must(f.grant(cat, "ops", cat, bus.MemberGrant{Role: bus.Owner, ExpiresAt: &end, Replace: true}))

	f.cluster.SetTime(end)
	f.signInWith(cat, "leads")
	f.wantMember("ops", cat, "removed owner, all topics")
}

// Rebuilding a host doesn't make its membership permanent again.
func TestReplaceOutlastsRebuildOfHost(t *testing.T) {
	f := newFleet(t, 1)
	host := f.addHost("web-1")
	end := f.cluster.State().Now.Add(time.Hour)
	f.must(errorOf(f.store.AdmitMember(f.ctx, "ops", host, bus.MemberGrant{Role: bus.Writer, ExpiresAt: &end, Replace: true})))

	rebuilt := f.addHost("web-1")
	if m, _, _ := f.cluster.State().Membership("ops", rebuilt); m.Status == bus.Present && m.ExpiresAt == nil {
		t.Errorf("the rebuilt host is a permanent %s", m.Role)
	}
}

// Whoever gives the role after the expiry becomes the grantor, because the earlier one may have had no right to give it.
func TestReplaceWithLaterRoleRecordsGrantor(t *testing.T) {
	f := newFleet(t, 1)
	end := f.cluster.State().Now.Add(time.Hour)
	f.must(f.grant(root, "ops", cat, bus.MemberGrant{Role: bus.Writer, ExpiresAt: &end}))
	f.must(f.grant(ann, "ops", cat, bus.MemberGrant{Role: bus.Writer, ExpiresAt: &end, Afterwards: bus.Reader, Replace: true}))

	if m, _, _ := f.cluster.State().Membership("ops", f.keys[cat]); m.AddedBy != f.keys[ann].NKey() {
		t.Errorf("the grantor is %s, want ann", m.AddedBy)
	}
}
