package natsperm

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/wildcard"
)

func subscribing(allow, deny string) bus.AccountRights {
	return bus.AccountRights{Mode: bus.AccountPatterns, Subscribe: bus.SubjectPatterns{Allow: strings.Fields(allow), Deny: strings.Fields(deny)}}
}

func leakedSubjects(p bus.SubjectPermissions) (subjects []string) {
	for _, leak := range Leaks(p) {
		subjects = append(subjects, leak.Subjects...)
	}
	return subjects
}

// A credential has the denies that keep it to the grant, and no others.
func TestCredentialPermissions(t *testing.T) {
	const own = "_INBOX.unibus-backup.> _INBOX_unibus.check.> $JS.SNAPSHOT.RESTORE.>"
	for _, c := range []struct {
		rights      bus.AccountRights
		deny, leaks string
	}{
		{bus.AccountRights{Mode: bus.AccountFull}, "", ""},
		{bus.AccountRights{Mode: bus.AccountSubscribeOnly}, "$JS.> $KV.> $O.> _INBOX.> _INBOX_unibus.check.>", ""},
		{bus.AccountRights{Mode: "later"}, ">", ""},
		{publishing("a.*", ""), own, ""},
		{subscribing("", ">"), ">", ""},
		{subscribing("a.>", ""), "", ""},
		{subscribing("a.*.b", ""), "", ""},
		{subscribing("a.*", ""), "a.*.>", ""},
		{subscribing("*", ""), "*.>", ""},
		{subscribing("a.*.*", ""), "a.*.*.>", ""},
		{subscribing("a.* _INBOX.>", ""), "a.*.> _INBOX.unibus-backup.>", ""},
		{subscribing("a.* a.>", ""), "", ""},
		{subscribing("a.* a.*.*", ""), "a.*.*.>", ""},
		{subscribing("a.* a.*.*.*", ""), "a.*.* a.*.*.*.>", ""},
		{subscribing("a.*", "a.*.*"), "a.*.* a.*.>", ""},
		{subscribing("a.* a.b.c", "a.b.>"), "a.b.> a.*.>", ""},
		{subscribing("a.* a.*.b", ""), "a.*.*.>", "a.*.*"},
		{subscribing("a.* a.b.>", ""), "", "a.*.>"},
		{subscribing("a.* a.b.>", "a.*"), "a.*", ""},
		{subscribing("* _INBOX.>", ""), own, "*.>"},
	} {
		p := ForCredential(c.rights)
		publish, subscribe := c.rights.Permissions()
		if !reflect.DeepEqual(p.Publish, publish) || !slices.Equal(p.Subscribe.Allow, subscribe.Allow) {
			t.Errorf("%s is rewritten: %+v", c.rights, p)
		}
		if deny, leaks := strings.Join(p.Subscribe.Deny, " "), strings.Join(leakedSubjects(p), " "); deny != c.deny || leaks != c.leaks {
			t.Errorf("%s denies %q and leaks %q, want %q and %q", c.rights, deny, leaks, c.deny, c.leaks)
		}
	}
}

// The credential of the largest grant is far smaller than a message, and whatever its denies leave open is reported as a leak.
func TestCredentialStaysSmall(t *testing.T) {
	if testing.Short() {
		t.Skip("exhaustive")
	}

	rights := subscribing("*.*"+strings.Repeat(".*", 58)+".z", "")
	var p bus.SubjectPermissions
	for _, count := range []int{100, 1400} { // without the limit on denies, 1400 patterns would take minutes
		for n := len(rights.Subscribe.Allow); n <= count; n++ {
			rights.Subscribe.Allow = append(rights.Subscribe.Allow, fmt.Sprintf("p%d.*", n))
		}
		p = ForCredential(rights)
		if encoded, _ := json.Marshal(p); len(encoded) > 64<<10 {
			t.Fatalf("the permissions of %d patterns take %d bytes", count, len(encoded))
		}
	}
	if bus.ValidateAccountAccess([]bus.AccountAccess{{Account: "shop", AccountRights: rights}}) == nil {
		t.Error("a grant may be larger than this one")
	}
	if d := Decide(p, bus.SubjectUse{Subject: "p999.>"}); !slices.Equal(d.Unnamed, []string{"p999.*.>"}) {
		t.Errorf("beyond the limit of denies: %+v", d)
	}
}

// sampleSubjects has every subject of up to four of the tokens a, b and c. Patterns have up to three, and never c.
func sampleSubjects() []string {
	all := []string{"a", "b", "c"}
	for i := 0; strings.Count(all[i], ".") < 3; i++ {
		all = append(all, all[i]+".a", all[i]+".b", all[i]+".c")
	}
	return all
}

func randomPatterns(r *rand.Rand, most int) (list []string) {
	for range r.IntN(most + 1) {
		pattern := []string{"a", "b", "*", "*", ">"}[r.IntN(5)]
		for range r.IntN(3) {
			pattern = []string{"a.", "b.", "*."}[r.IntN(3)] + pattern
		}
		list = append(list, pattern)
	}
	return list
}

func randomRights(r *rand.Rand) bus.AccountRights {
	return bus.AccountRights{Mode: bus.AccountPatterns, Subscribe: bus.SubjectPatterns{Allow: randomPatterns(r, 4), Deny: randomPatterns(r, 1)}}
}

// canReceive reports whether nats-server 2.15.3 accepts a subscription that receives subject. A subscription with * is never
// accepted where the subject's own token is refused, so it tries only the subject and its prefixes.
func canReceive(p bus.SubjectPatterns, subject string) bool {
	matches := func(list []string, text string) bool {
		return slices.ContainsFunc(list, func(pattern string) bool { return wildcard.Matches(pattern, text) })
	}
	isAccepted := func(filter string) bool {
		return (len(p.Allow) == 0 || matches(p.Allow, filter)) && !matches(p.Deny, filter)
	}
	filters := []string{subject}
	tokens := strings.Split(subject, ".")
	for n := range tokens {
		filters = append(filters, strings.Join(append(tokens[:n:n], ">"), "."))
	}
	return !matches(p.Deny, subject) && slices.ContainsFunc(filters, isAccepted)
}

// A credential receives all that its grant names. It receives more only where Leaks says so, and only if a deny would do harm.
func TestCredentialDeliversWhatIsNamed(t *testing.T) {
	if testing.Short() {
		t.Skip("exhaustive")
	}

	r := rand.New(rand.NewPCG(1, 2))
	subjects := sampleSubjects()
	for range 1000 {
		rights := randomRights(r)
		p := ForCredential(rights)
		leaks := leakedSubjects(p)
		isNamed := func(subject string) bool { return accepts(rights.Subscribe, subject, wildcard.Matches) }
		for _, subject := range subjects {
			isLeaked := wildcard.AnyCovers(leaks, subject) && !wildcard.AnyCovers(p.Subscribe.Deny, subject)
			if got := canReceive(p.Subscribe, subject); got != (isNamed(subject) || isLeaked) {
				t.Fatalf("%s: the delivery of %s is %t with %+v, and the leaks are %q", rights, subject, got, p.Subscribe, leaks)
			}
		}
		for _, leak := range leaks {
			if !slices.ContainsFunc(subjects, func(subject string) bool { return wildcard.Matches(leak, subject) && isNamed(subject) }) {
				t.Fatalf("%s leaks %s, which a deny could prevent", rights, leak)
			}
		}
	}
}

// Includes is true only if the other rights deliver nothing more. It is always true if they only add a deny, or
// list the same patterns in another order.
func TestIncludesFollowsDelivery(t *testing.T) {
	if testing.Short() {
		t.Skip("exhaustive")
	}

	if before, after := subscribing("a.* a.a.> a.b.*", ""), subscribing("a.* a.a.>", ""); Includes(before, after) {
		t.Errorf("%s includes %s, which also receives a.b.c.d", before, after)
	}
	if Includes(subscribing(">", ""), bus.AccountRights{Mode: bus.AccountFull}) {
		t.Error("patterns include the traffic of backups")
	}
	r := rand.New(rand.NewPCG(3, 4))
	subjects := sampleSubjects()
	for range 1000 {
		a := randomRights(r)
		b := a
		b.Subscribe.Allow = slices.Clone(a.Subscribe.Allow)
		slices.Reverse(b.Subscribe.Allow)
		if !a.Equal(b) || !Includes(a, b) {
			t.Fatalf("%s is not %s", a, b)
		}
		b.Subscribe.Deny = slices.Concat(a.Subscribe.Deny, randomPatterns(r, 1))
		if !Includes(a, b) {
			t.Fatalf("a further deny widens %s to %s", a, b)
		}
		b.Subscribe.Allow = append(b.Subscribe.Allow[r.IntN(len(b.Subscribe.Allow)+1):], randomPatterns(r, 1)...)
		if !Includes(a, b) {
			continue
		}
		wide, narrow := ForCredential(a).Subscribe, ForCredential(b).Subscribe
		for _, subject := range subjects {
			if canReceive(narrow, subject) && !canReceive(wide, subject) {
				t.Fatalf("%s includes %s, which also receives %s", a, b, subject)
			}
		}
	}
}

func TestDecideNamesWhatIsDelivered(t *testing.T) {
	for _, c := range []struct {
		rights bus.AccountRights
		filter string
		want   bus.SubjectDecision
	}{
		{subscribing("a.*", ""), "a.b", bus.SubjectDecision{Allowed: true}},
		{subscribing("a.*", ""), "a.b.c", bus.SubjectDecision{}},
		{subscribing("a.*", ""), "a.>", bus.SubjectDecision{Allowed: true, LeftOut: []string{"a.*.>"}, NewerServersDiffer: true}},
		{subscribing("a.* a.*.b", ""), "a.b.c", bus.SubjectDecision{ReceivedThrough: "a.>"}},
		{
			subscribing("a.* a.*.b", ""), "a.>",
			bus.SubjectDecision{Allowed: true, LeftOut: []string{"a.*.*.>"}, Unnamed: []string{"a.*.*"}, NewerServersDiffer: true},
		},
		{subscribing("", "a.*"), "a.>", bus.SubjectDecision{ReceivedThrough: ">", NewerServersDiffer: true}},
		{subscribing("", "a.* a.*.>"), "a.>", bus.SubjectDecision{NewerServersDiffer: true}},
		{subscribing("_INBOX.>", ""), "_INBOX.>", bus.SubjectDecision{Allowed: true, LeftOut: []string{"_INBOX.unibus-backup.>"}}},
	} {
		if got := Decide(ForCredential(c.rights), bus.SubjectUse{Subject: c.filter}); !reflect.DeepEqual(got, c.want) {
			t.Errorf("%s: %s: %+v, want %+v", c.rights, c.filter, got, c.want)
		}
	}
}
