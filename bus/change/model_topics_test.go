package change_test

import (
	"fmt"
	"slices"
	"strings"

	"unibus.internal/bus"
)

// This file has the model's topic permissions.

// A topicSet is what a member may read. Each includes the later ones. A limited member of the model publishes nothing.
type topicSet int

const (
	allTopics topicSet = iota
	ownAndCommon
	ownOnly
)

func (t topicSet) permissions() *bus.TopicPermissions {
	return [...]*bus.TopicPermissions{nil, {Subscribe: []string{"cmd.{handle}.>", "cmd.all.>"}}, {Subscribe: []string{"cmd.{handle}.>"}}}[t]
}

func (t topicSet) has(topic string, who int) bool {
	return t == allTopics || topic == "cmd."+names[who]+".run" || t == ownAndCommon && topic == "cmd.all.run"
}

// allowsSubject reports whether a rule that ends in ">" matches a subject whose sender is U.
func allowsSubject(rules []bus.SubjectRule, subject string) bool {
	return slices.ContainsFunc(rules, func(r bus.SubjectRule) bool {
		prefix, isWild := strings.CutSuffix(strings.Replace(r.Subject, "*", "U", 1), ">")
		return isWild && strings.HasPrefix(subject, prefix)
	})
}

// setTopics limits a member or lifts their limits, or lets an admin add a limited member.
func setTopics(r *run, s step) *plan {
	p, until, to, role := &r.people[s.who], r.until(s), topicSet(s.n%3), min(s.role, writer)
	seat := &p.rooms[s.room]
	if !r.mayManage(s) || !r.exists(s.who) || seat.role() == none && !r.isAdmin(s.by) {
		return nil
	}
	makesPermanent := seat.byGroup && until == never
	has := (role <= seat.permanent || seat.through == noRoom && role <= seat.temporary && until <= seat.until) && to >= seat.topics
	outlasted := until != never && (seat.permanent != none || seat.byGroup) && to != seat.topics
	return &plan{
		fmt.Sprintf("%s makes %s %s of %s %s with %s", names[s.by], names[s.who], role, rooms[s.room], s.minutes.describe(), to.permissions()),
		!outlasted && (has && !makesPermanent || r.mayGrant(s.by, s.room, until, p.expiry, makesPermanent)),
		func() error {
			return errorOf(r.storeFor(s.by).AdmitMember(r.ctx, rooms[s.room], r.keys[s.who],
				bus.MemberGrant{Role: role.roomRole(), ExpiresAt: until.time(), Topics: to.permissions(), AllTopics: to == allTopics}))
		},
		func() {
			r.grantRole(s.who, s.room, role, until, noRoom)
			seat.topics = to
		},
	}
}
