package grants

import (
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
)

// This file has the model of TestApplyConverges: random entries for an access file, and what the manual says that they
// allow. It uses none of the product's code to work that out.

// abilities is a sorted list of things that a client can do, such as "publish a".
type abilities []string

func (a abilities) includes(other abilities) bool {
	return !slices.ContainsFunc(other, func(ability string) bool { return !slices.Contains(a, ability) })
}

// probedTopics are the first tokens of the topics and subjects that the test's clients try.
var probedTopics = []string{"a", "b", "c"}

// entryEnd says when an entry expires.
type entryEnd int

const (
	endsNever entryEnd = iota
	endedYesterday
	endsDuringTest
	endsNextWeek
)

func (e entryEnd) hasPassed(isAfterExpiry bool) bool {
	return e == endedYesterday || (e == endsDuringTest && isAfterExpiry)
}

// time returns the entry's expiry, or nil. expiry is the one that passes during the test.
func (e entryEnd) time(expiry time.Time) *time.Time {
	return map[entryEnd]*time.Time{
		endedYesterday: new(expiry.AddDate(0, 0, -1)), endsDuringTest: &expiry, endsNextWeek: new(expiry.AddDate(0, 0, 7)),
	}[e]
}

func pick[T any](random *rand.Rand, choices ...T) T { return choices[random.IntN(len(choices))] }

func pickEnd(random *rand.Rand) entryEnd {
	return pick(random, endsNever, endsNever, endedYesterday, endsDuringTest, endsDuringTest, endsNextWeek)
}

// topicLimits lists the elements of probedTopics that a member may use. A nil pointer allows all.
type topicLimits struct{ subscribe, publish []string }

func pickTopics(random *rand.Rand, highestRole, lowestRole bus.RoomRole) *topicLimits {
	if highestRole == bus.Owner || random.IntN(3) > 0 {
		return nil
	}
	limits := &topicLimits{subscribe: pick(random, []string{"a"}, []string{"b"}, []string{"a", "b"})}
	if lowestRole == bus.Writer {
		limits.publish = pick(random, []string{"a"}, []string{"b"})
	}
	return limits
}

func (l *topicLimits) permissions() *bus.TopicPermissions {
	if l == nil {
		return nil
	}
	permissions := new(bus.TopicPermissions)
	for _, topic := range l.subscribe {
		permissions.Subscribe = append(permissions.Subscribe, topic+".>")
	}
	for _, topic := range l.publish {
		permissions.Publish = append(permissions.Publish, topic+".>")
	}
	return permissions
}

// modelMember is a user's entry in a room's member list. Its role is empty if there is no entry.
type modelMember struct {
	role, then bus.RoomRole
	end        entryEnd
	topics     *topicLimits
}

func pickMember(random *rand.Rand) modelMember {
	roles := []bus.RoomRole{bus.Reader, bus.Writer, bus.Owner}
	rank := random.IntN(len(roles))
	m := modelMember{role: roles[rank], end: pickEnd(random)}

	lowestRole := m.role
	if m.end != endsNever && rank > 0 && random.IntN(2) == 0 {
		m.then = roles[random.IntN(rank)]
		lowestRole = m.then
	}
	m.topics = pickTopics(random, m.role, lowestRole)
	return m
}

// text returns the entry as a line of an access file. If omitsAllTopics is true, it doesn't say "all topics".
func (m modelMember) text(expiry time.Time, omitsAllTopics bool) string {
	text := string(m.role)
	if until := m.end.time(expiry); until != nil {
		text += " until " + until.Format(time.RFC3339)
	}
	if m.then != "" {
		text += " then " + string(m.then)
	}

	switch {
	case m.topics == nil && omitsAllTopics:
		return text
	case m.topics == nil:
		return text + ", all topics"
	}
	text += ", subscribe " + strings.Join(m.topics.subscribe, ".> ") + ".>"
	if m.topics.publish != nil {
		text += ", publish " + strings.Join(m.topics.publish, ".> ") + ".>"
	}
	return text
}

// abilities returns what the entry allows. isInEffect is false if there is no entry, or nothing is left of it.
func (m modelMember) abilities(isAfterExpiry bool) (_ abilities, isInEffect bool) {
	role := m.role
	if m.end.hasPassed(isAfterExpiry) {
		role = m.then
	}
	return roomAbilities(role, m.topics), role != ""
}

func roomAbilities(role bus.RoomRole, topics *topicLimits) (all abilities) {
	if role == "" {
		return nil
	}
	if topics == nil {
		topics = &topicLimits{probedTopics, probedTopics}
	}

	for _, topic := range topics.subscribe {
		all = append(all, "subscribe "+topic)
		if role != bus.Reader {
			all = append(all, "answer "+topic)
		}
	}
	for _, topic := range topics.publish {
		if role != bus.Reader {
			all = append(all, "publish "+topic)
		}
	}
	if role == bus.Owner {
		all = append(all, "manage")
	}

	slices.Sort(all)
	return all
}

// accountLevel is one of a few sets of permissions in an account. Each includes the ones before it.
type accountLevel int

const (
	noAccess accountLevel = iota
	subscribesOnly
	publishesA
	fullAccess
)

func (l accountLevel) abilities() abilities {
	return map[accountLevel]abilities{
		subscribesOnly: {"subscribe a"},
		publishesA:     {"publish a", "subscribe a"},
		fullAccess:     {"publish a", "publish b", "subscribe a"},
	}[l]
}

func (l accountLevel) rights() bus.AccountRights {
	return map[accountLevel]bus.AccountRights{
		subscribesOnly: bus.SubscribeOnlyRights(),
		publishesA:     {Mode: bus.AccountPatterns, Publish: bus.SubjectPatterns{Allow: []string{"a.>"}}},
		fullAccess:     {Mode: bus.AccountFull},
	}[l].WithExplicitAllowAll()
}

func (l accountLevel) entry() dict {
	return map[accountLevel]dict{
		subscribesOnly: {"access": "subscribe-only"},
		publishesA:     {"publish": dict{"allow": []string{"a.>"}}, "subscribe": dict{"allow": []string{">"}}},
		fullAccess:     {"access": "full"},
	}[l]
}

func pickLevel(random *rand.Rand) accountLevel {
	return pick(random, subscribesOnly, publishesA, fullAccess)
}

// modelGrant is a user's entry under an account. Its level is noAccess if there is no entry.
type modelGrant struct {
	level, then accountLevel
	end         entryEnd
}

func pickGrant(random *rand.Rand) modelGrant {
	g := modelGrant{level: pickLevel(random), end: pickEnd(random)}
	if g.end != endsNever {
		g.then = accountLevel(random.IntN(int(g.level)))
	}
	return g
}

func (g modelGrant) entry(expiry time.Time) dict {
	entry := g.level.entry()
	if until := g.end.time(expiry); until != nil {
		entry["expires"] = until.Format(time.RFC3339)
	}
	if g.then != noAccess {
		entry["then"] = g.then.entry()
	}
	return entry
}

// abilities returns what the entry allows. isInEffect is false if there is no entry, or nothing is left of it.
func (g modelGrant) abilities(isAfterExpiry bool) (_ abilities, isInEffect bool) {
	level := g.level
	if g.end.hasPassed(isAfterExpiry) {
		level = g.then
	}
	return level.abilities(), level != noAccess
}

// modelGroup is what a single sign-on group gives.
type modelGroup struct {
	role  bus.RoomRole
	level accountLevel
}

func pickGroup(random *rand.Rand) modelGroup {
	return modelGroup{pick(random, "", bus.Reader, bus.Reader, bus.Writer, bus.Owner), pick(random, noAccess, pickLevel(random), pickLevel(random))}
}

// expectation is what a client must be able to do, and the most that it may be able to do.
type expectation struct{ least, most abilities }

func (e expectation) isMetBy(got abilities) bool {
	return got.includes(e.least) && e.most.includes(got)
}

// expect combines what a user's entry and their group allow. The entry decides while it is in effect, and then the
// group. If isHeldBack is true, an admin's earlier changes may keep the user from getting all that the group gives.
func expect(fromEntry abilities, isInEffect bool, fromGroup abilities, isHeldBack bool) expectation {
	switch {
	case isInEffect:
		return expectation{fromEntry, fromEntry}
	case isHeldBack:
		return expectation{nil, fromGroup}
	}
	return expectation{fromGroup, fromGroup}
}
