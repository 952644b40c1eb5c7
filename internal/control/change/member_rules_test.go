package change_test

import (
	"fmt"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/record"
)

func (f *fleet) grant(by int, id bus.RoomID, who int, g bus.MemberGrant) error {
	return errorOf(f.storeFor(by).AdmitMember(f.ctx, id, f.keys[who], g))
}

// signInWith signs a person in with one of groupNames, a minute after the previous step.
func (f *fleet) signInWith(who int, group string) {
	f.t.Helper()
	now := f.cluster.State().Now.Add(time.Minute)
	f.cluster.SetTime(now)
	token := access.Token{Issuer: issuer, Client: client, Subject: names[who], At: now, SignedIn: now, Groups: []string{"staff", group}}
	f.must(errorOf(change.SignIn(f.ctx, f.store, token, f.keys[who], "", false)))
}

func (f *fleet) wantMember(id bus.RoomID, who int, want string) {
	f.t.Helper()
	m, _, _ := f.cluster.State().Membership(id, f.keys[who])
	if got := fmt.Sprintf("%s %s, %s", m.Status, m.Role, m.Topics); got != want {
		f.t.Errorf("%s in %s: %s, want %s", names[who], id, got, want)
	}
}

// mostPatterns returns the largest topic permissions that a membership can have.
func mostPatterns() *bus.TopicPermissions {
	topics := new(bus.TopicPermissions)
	for n := range bus.MaxTopicPatterns {
		topics.Subscribe = append(topics.Subscribe, fmt.Sprintf("a%d.>", n))
		topics.Publish = append(topics.Publish, fmt.Sprintf("b%d.>", n))
	}
	return topics
}

// useAllPatterns limits a person in new rooms, until they can have no further pattern.
func (f *fleet) useAllPatterns(who int) {
	f.t.Helper()
	for n := range bus.MaxTopicPatternsPerUser / (2 * bus.MaxTopicPatterns) {
		id := bus.RoomID(fmt.Sprint("full-", n))
		f.must(errorOf(f.store.CreateRoom(f.ctx, id, f.keys[root], bus.RoomOptions{})))
		f.must(f.grant(root, id, who, bus.MemberGrant{Role: bus.Writer, Topics: mostPatterns()}))
	}
}

// Whatever role the groups give a limited member, the record stays valid and the limits stay.
func TestGroupsKeepLimits(t *testing.T) {
	f := newFleet(t, 1)
	const limits = "subscribe cmd.{handle}.>, publish status.{handle}.>"
	f.signInWith(cat, "devs")
	for range 2 { // as after a lost response
		f.must(f.grant(ann, "ops", cat, bus.MemberGrant{Role: bus.Writer, Topics: hostTopics}))
	}
	f.signInWith(cat, "leads")
	f.wantMember("ops", cat, "present writer, "+limits)
	f.signInWith(cat, "staff")
	f.wantMember("ops", cat, "removed writer, "+limits)
	f.signInWith(cat, "devs")
	f.wantMember("ops", cat, "present writer, "+limits)

	f.must(errorOf(change.SetSSO(f.ctx, f.store, ssoSettings([3][len(rooms)]role{{}, {reader}, {owner}}))))
	f.wantMember("ops", cat, "present reader, subscribe cmd.{handle}.>")
	f.must(f.grant(ann, "ops", cat, bus.MemberGrant{Role: bus.Reader, AllTopics: true}))
	f.signInWith(cat, "leads")
	f.wantMember("ops", cat, "present owner, all topics")
}

// A sign-in succeeds even if the limits that a group would bring back no longer fit.
func TestGroupSkipsRoomBeyondPatternLimit(t *testing.T) {
	f := newFleet(t, 1)
	f.signInWith(cat, "devs")
	f.must(f.grant(ann, "ops", cat, bus.MemberGrant{Role: bus.Writer, Topics: hostTopics}))
	f.signInWith(cat, "staff")
	f.useAllPatterns(cat)
	f.signInWith(cat, "devs")
	f.wantMember("ops", cat, "removed writer, "+hostTopics.String())
	f.wantMember("lab", cat, "present reader, all topics")
}

// A member cannot use up their own patterns, which would keep everybody else from limiting them.
func TestMemberCannotPreventLimits(t *testing.T) {
	f := newFleet(t, 1)
	many := bus.MemberGrant{Role: bus.Writer, Topics: mostPatterns()}
	wantRefusal(t, f.grant(bob, "den", bob, many), bus.Forbidden, "cannot restrict your own")
	f.wantMember("den", bob, "present owner, all topics")
	f.must(f.grant(root, "den", bob, many))
	f.must(f.grant(root, "lab", root, many))
}

// A rotation copies the patterns of archived rooms too, although these do not count towards the limit.
func TestRotationIgnoresPatternLimit(t *testing.T) {
	f := newFleet(t, 1)
	f.must(f.grant(root, "ops", cat, bus.MemberGrant{Role: bus.Writer, Topics: hostTopics}))
	f.must(errorOf(f.store.ArchiveRoom(f.ctx, "ops", false)))
	f.useAllPatterns(cat)
	wantRefusal(t, f.grant(root, "lab", cat, bus.MemberGrant{Role: bus.Writer, Topics: hostTopics}), bus.Conflict, "130 topic patterns")

	next := record.RandomPublicKey()
	f.must(errorOf(f.store.RotateUser(f.ctx, f.keys[cat], next)))
	f.keys[cat] = next
	f.wantMember("ops", cat, "present writer, "+hostTopics.String())
}

// An import does not give the whole room to the new key of somebody who was limited there.
func TestImportKeepsLimitsOfFormerKey(t *testing.T) {
	f := newFleet(t, 1)
	f.must(f.grant(root, "ops", cat, bus.MemberGrant{Role: bus.Writer, Topics: hostTopics}))
	f.must(errorOf(f.store.RemoveMember(f.ctx, "ops", f.keys[cat])))
	next := record.RandomPublicKey()
	f.must(errorOf(f.store.RotateUser(f.ctx, f.keys[cat], next)))
	f.keys[cat] = next
	wantRefusal(t, errorOf(f.store.ImportMember(f.ctx, "ops", next, bus.Owner)), bus.Conflict, "was limited")
	f.must(errorOf(f.store.ImportMember(f.ctx, "ops", next, bus.Reader)))
	f.wantMember("ops", cat, "present reader, subscribe cmd.{handle}.>")
}

// An owner for an hour cannot lift the limits of a longer membership by approving a short request.
func TestApprovalWidensNoLongerThanTheApprover(t *testing.T) {
	f := newFleet(t, 1)
	after := func(d time.Duration) *time.Time { return new(f.cluster.State().Now.Add(d)) }
	f.must(f.grant(root, "ops", bob, bus.MemberGrant{Role: bus.Owner, ExpiresAt: after(time.Hour)}))
	f.must(f.grant(root, "ops", cat, bus.MemberGrant{Role: bus.Writer, ExpiresAt: after(72 * time.Hour), Topics: hostTopics}))
	f.must(errorOf(change.RequestAccess(f.ctx, f.storeFor(cat), f.keys[cat], bus.AccessRequest{Room: "ops", Role: bus.Writer, Seconds: 60})))
	approval := bus.MemberGrant{Role: bus.Writer, ExpiresAt: after(time.Minute), Asked: true, AllTopics: true}
	wantRefusal(t, f.grant(bob, "ops", cat, approval), bus.Forbidden, "cannot grant access beyond")
	f.must(f.grant(ann, "ops", cat, approval))
	f.wantMember("ops", cat, "present writer, all topics")
}
