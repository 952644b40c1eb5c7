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
	return t == allTopics || topic == "cmd."+names[who]+".run" || (t == ownAndCommon && topic == "cmd.all.run")
}

// allowsSubject reports whether a rule that ends in ">" matches a subject whose sender is U.
func allowsSubject(rules []bus.SubjectRule, subject string) bool {
	return slices.ContainsFunc(rules, func(r bus.SubjectRule) bool {
		prefix, isWild := strings.CutSuffix(strings.Replace(r.Subject, "*", "U", 1), ">")
		return isWild && strings.HasPrefix(subject, prefix)
	})
}

// setTopics names a role, an expiry and topics: for a member, or for somebody whom an admin adds.
func setTopics(r *run, s step) *plan {
	isMember := r.people[s.who].rooms[s.room].role() != none
	if !r.mayManage(s) || !r.exists(s.who) || r.people[s.who].shop.isDefault || (!isMember && !r.isAdmin(s.by)) {
		return nil
	}
	role := min(s.role, writer)
	p := r.grantTopics(s, role, r.until(s))
	p.text = fmt.Sprintf("%s makes %s %s of %s %s with %s", names[s.by], names[s.who], role, rooms[s.room], s.minutes.describe(),
		topicsOf(s).permissions())
	return p
}

// limit names only the topics of a member. Like room add, it repeats their role and expiry.
func limit(r *run, s step) *plan {
	seat := r.people[s.who].rooms[s.room]
	if !r.mayManage(s) || !r.exists(s.who) || seat.role() == none || seat.role() == owner {
		return nil
	}
	until := never
	if seat.temporary != none {
		until = seat.until
	}
	p := r.grantTopics(s, seat.role(), until)
	p.text = fmt.Sprintf("%s gives %s in %s %s", names[s.by], names[s.who], rooms[s.room], topicsOf(s).permissions())
	return p
}

func topicsOf(s step) topicSet { return topicSet(s.n % 3) }

// grantTopics plans a grant that names the topics of step s.
func (r *run) grantTopics(s step, role role, until modelTime) *plan {
	p, to := &r.people[s.who], topicsOf(s)
	seat := &p.rooms[s.room]
	staysInGroup := seat.byGroup && until == never && role == seat.permanent
	makesPermanent := seat.byGroup && until == never && !staysInGroup
	gains := !seat.has(role, until) || to < seat.topics || makesPermanent
	outlasted := until != never && (seat.permanent != none || seat.byGroup) && to != seat.topics
	limitsItself := s.by == s.who && !p.admin && to != seat.topics && to != allTopics
	return &plan{
		allowed: (until == never || role > seat.permanent) && !outlasted && !limitsItself && (!gains || r.mayGrant(s.by, s.room, until, p.expiry, makesPermanent)),
		do: func() error {
			return errorOf(r.storeFor(s.by).AdmitMember(r.ctx, rooms[s.room], r.keys[s.who], bus.MemberGrant{
				Role: role.roomRole(), ExpiresAt: until.time(), Topics: to.permissions(), AllTopics: to == allTopics,
				Replace: until == never && !staysInGroup,
			}))
		},
		apply: func() {
			r.grantRole(s.who, s.room, role, until, seat.throughAfter(role, until))
			seat.topics = to
			seat.byGroup = seat.byGroup || staysInGroup
		},
	}
}
