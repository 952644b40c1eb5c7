// Package patterns generates random permissions for application accounts, and checks that unibus correctly predicts what a
// real nats-server allows.
package patterns

import (
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/wildcard"
)

// maxTokens is the length of the longest pattern. Subjects are one longer, so that each pattern has subjects below it.
const maxTokens = 4

// ownSubjects are examples of what unibus itself sends in an account.
var ownSubjects = []string{"_INBOX.unibus-backup.c", "_INBOX_unibus.check.c", "$JS.SNAPSHOT.RESTORE.c.c"}

// subjects has every subject of the tokens a, b and c, and some special ones. No pattern has the token c, so c stands
// for all other tokens.
var subjects = func() []string {
	all := []string{"a", "b", "c"}
	for i := 0; strings.Count(all[i], ".") < maxTokens; i++ {
		all = append(all, all[i]+".a", all[i]+".b", all[i]+".c")
	}
	return slices.Concat(all, ownSubjects, []string{"_INBOX.c", "_INBOX.c.c", "_INBOX.b.c", "$KV.c.c"})
}()

// Random makes seeded choices.
type Random struct{ *rand.Rand }

// NewRandom returns the choices of a seed.
func NewRandom(seed uint64) Random { return Random{rand.New(rand.NewPCG(seed, 0))} }

func (r Random) pick(choices ...string) string { return choices[r.IntN(len(choices))] }

// Pattern returns a pattern that has wildcards at any place, and often ends in one.
func (r Random) Pattern() string {
	if r.IntN(12) == 0 {
		return r.pick("_INBOX.>", "_INBOX.*", "_INBOX.*.*", "$JS.>")
	}
	var tokens []string
	for range r.IntN(maxTokens) {
		tokens = append(tokens, r.pick("a", "a", "b", "*"))
	}
	return strings.Join(append(tokens, r.pick("a", "b", "*", "*", ">")), ".")
}

func (r Random) patterns(most int) (list []string) {
	for range r.IntN(most + 1) {
		list = append(list, r.Pattern())
	}
	return list
}

// Rights returns valid rights, mostly with patterns.
func (r Random) Rights() bus.AccountRights {
	rights := bus.AccountRights{
		Mode:      bus.AccountPatterns,
		Publish:   bus.SubjectPatterns{Allow: r.patterns(3), Deny: r.patterns(2)},
		Subscribe: bus.SubjectPatterns{Allow: r.patterns(5), Deny: r.patterns(2)},
	}
	if r.IntN(2) == 0 {
		r.extend(&rights)
	}
	if rights.Validate() != nil || r.IntN(20) == 0 {
		return bus.AccountRights{Mode: bus.AccountMode(r.pick(string(bus.AccountFull), string(bus.AccountSubscribeOnly)))}
	}
	return rights
}

// extend adds some of what bus.AccountRights.IsExtended names.
func (r Random) extend(rights *bus.AccountRights) {
	for _, list := range [][]string{rights.Subscribe.Allow, rights.Subscribe.Deny} {
		for i := range list {
			list[i] += r.pick("", "", " q", " v.1", " v.*")
		}
	}
	if r.IntN(3) == 0 {
		rights.Responses = bus.NewResponses(r.IntN(3)-1, time.Duration(r.IntN(3)-1)*time.Hour)
	}
	if r.IntN(3) == 0 {
		rights.Presets = []bus.Preset{bus.Preset(r.pick("publish:a.>", "serve:a/a.*", "serve:b", "call:a/b.*.a", "write-bucket:c"))}
	}
	if r.IntN(6) == 0 {
		rights.Publish.Allow = append(rights.Publish.Allow, "a."+bus.HandlePlaceholder)
	}
	private := *rights
	if private.Inbox = bus.PrivateInbox; private.Validate() == nil && r.IntN(3) == 0 {
		*rights = private
	}
}

// Uses returns what a user with these rights tries: subscriptions and messages, most of them at the edge of a pattern.
func (r Random) Uses(rights bus.AccountRights, subscriptions, messages int) (uses []bus.SubjectUse) {
	publish, subscribe := rights.Permissions()
	for range subscriptions {
		use := bus.SubjectUse{Subject: r.filterNear(subscribe)}
		if rights.IsExtended() {
			use.Queue = r.pick("", "", "q", "v.1", "v.2")
		}
		uses = append(uses, use)
	}
	for range messages {
		uses = append(uses, bus.SubjectUse{Publish: true, Subject: r.subjectNear(publish)})
	}
	return uses
}

func (r Random) patternOf(p bus.SubjectPatterns) string {
	subject, _, _ := strings.Cut(r.pick(slices.Concat(p.Allow, p.Allow, p.Deny, []string{r.Pattern(), ">"})...), " ")
	return subject
}

func (r Random) filterNear(p bus.SubjectPatterns) string {
	tokens := strings.Split(r.patternOf(p), ".")
	for i, token := range tokens {
		if token == "*" {
			tokens[i] = r.pick("*", "*", "a", "b")
		}
	}
	last := len(tokens) - 1
	tokens[last] = r.pick(tokens[last], ">", ">", "*", "a")
	if last < maxTokens-1 && tokens[last] != ">" && r.IntN(4) == 0 {
		tokens = append(tokens, r.pick("a", "*", ">"))
	}
	return strings.Join(tokens, ".")
}

func (r Random) subjectNear(p bus.SubjectPatterns) string {
	if r.IntN(20) == 0 {
		return r.pick("$NRG.a", "_GR_.a", "$GR.a")
	}
	pattern := r.patternOf(p)
	near := slices.DeleteFunc(slices.Clone(subjects), func(subject string) bool { return !wildcard.Matches(pattern, subject) })
	if len(near) == 0 || r.IntN(4) == 0 {
		near = subjects
	}
	return r.pick(near...)
}
