package natsperm

import (
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/wildcard"
)

// rightsOf reads terms such as "preset serve:a", "pub a.>", "nosub a q", "responses 1/2m" and "inbox", for the user bob.
func rightsOf(t testing.TB, terms ...string) bus.AccountRights {
	t.Helper()
	r := bus.AccountRights{Mode: bus.AccountPatterns}
	lists := map[string]*[]string{"pub": &r.Publish.Allow, "nopub": &r.Publish.Deny, "sub": &r.Subscribe.Allow, "nosub": &r.Subscribe.Deny}
	for _, term := range terms {
		switch word, value, _ := strings.Cut(term, " "); word {
		case "preset":
			r.Presets = append(r.Presets, bus.Preset(value))
		case "inbox":
			r.Inbox = "_INBOX.bob"
		case "responses":
			var err error
			if r.Responses, err = bus.ParseResponses(value); err != nil {
				t.Fatal(err)
			}
		case "mode":
			r.Mode = bus.AccountMode(value)
		default:
			*lists[word] = append(*lists[word], value)
		}
	}
	return r
}

func rightsOfText(t testing.TB, text string) bus.AccountRights {
	t.Helper()
	return rightsOf(t, strings.Split(text, ", ")...)
}

// A valid preset stays within valid patterns, and responses survive an export.
func FuzzParseRights(f *testing.F) {
	for _, seed := range []string{"consume:ORDERS/{handle}", "serve:a/b.*", "write-objects:x", "publish:", "3/90s"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if p, err := bus.ParsePreset(text); err == nil {
			publish, subscribe := bus.AccountRights{Mode: bus.AccountPatterns, Presets: []bus.Preset{p}}.For("bob").Permissions()
			if err := (bus.AccountRights{Mode: bus.AccountPatterns, Publish: publish, Subscribe: subscribe}).Validate(); err != nil {
				t.Error(err)
			}
			if accepts(publish, "$JS.API.STREAM.DELETE.KV_x", wildcard.Matches) {
				t.Errorf("%s deletes streams", p)
			}
		}
		if r, err := bus.ParseResponses(text); err == nil {
			if again, _ := bus.ParseResponses(r.Text()); again != r {
				t.Errorf("%+v comes back as %+v", r, again)
			}
		}
	})
}

// Different rights have different words.
func TestExtendedRightsInWords(t *testing.T) {
	for text, want := range map[string]string{
		"preset read-bucket:a, preset call:b": "preset read-bucket:a call:b, default inbox (can read everybody's replies)",
		"preset read-bucket:a, inbox":         "preset read-bucket:a, private inbox _INBOX.bob",
		"preset serve:a":                      "preset serve:a",
		"sub a q":                             `allow subscribe "a q"`,
		"sub a, sub q":                        "allow subscribe a q",
		"responses 1/2m":                      "1 response within 2m to any subject that a caller names",
		"responses unlimited/500ms":           "unlimited responses within 500ms to any subject that a caller names",
		"responses 3/unlimited":               "3 responses to any subject that a caller names",
	} {
		if got := rightsOfText(t, text).String(); got != want {
			t.Errorf("%s reads %q, want %q", text, got, want)
		}
	}
	got := Warnings(rightsOf(t, "preset read-bucket:a", "nopub $JS.API.CONSUMER.>"))
	if len(got) != 1 || !strings.Contains(got[0], "read-bucket:a needs to publish to $JS.API.CONSUMER.CREATE.KV_a") {
		t.Errorf("a deny that breaks a preset: %q", got)
	}
}

func TestDecideExtendedRights(t *testing.T) {
	for _, c := range []struct {
		rights string
		use    bus.SubjectUse
		want   bus.SubjectDecision
	}{
		{"preset read-bucket:a", bus.SubjectUse{Publish: true, Subject: "$JS.API.DIRECT.GET.KV_a.$KV.a.k"}, bus.SubjectDecision{Allowed: true}},
		{"preset read-bucket:a", bus.SubjectUse{Publish: true, Subject: "$JS.API.STREAM.DELETE.KV_a"}, bus.SubjectDecision{}},
		{"preset read-bucket:a", bus.SubjectUse{Subject: "orders.new"}, bus.SubjectDecision{}},
		{"preset read-bucket:a", bus.SubjectUse{Subject: "_INBOX.ann.1"}, bus.SubjectDecision{Allowed: true}},
		{"preset read-bucket:a, inbox", bus.SubjectUse{Subject: "_INBOX.ann.1"}, bus.SubjectDecision{}},
		{"preset serve:a", bus.SubjectUse{Publish: true, Subject: "_R_.x.y"}, bus.SubjectDecision{Allowed: true}},
		{"preset serve:a", bus.SubjectUse{Subject: "_INBOX.ann.1"}, bus.SubjectDecision{}},
		{"responses 1/2m", bus.SubjectUse{Publish: true, Subject: "x"}, bus.SubjectDecision{AsResponse: true}},
		{"responses 1/2m, pub >, nopub x", bus.SubjectUse{Publish: true, Subject: "x"}, bus.SubjectDecision{AsResponse: true}},
		{"responses 1/2m", bus.SubjectUse{Publish: true, Subject: "$JS.API.INFO"}, bus.SubjectDecision{}},
		{"sub a q", bus.SubjectUse{Subject: "a", Queue: "q"}, bus.SubjectDecision{Allowed: true}},
		{"sub a q", bus.SubjectUse{Subject: "a", Queue: "v"}, bus.SubjectDecision{}},
		{"sub a q", bus.SubjectUse{Subject: "a"}, bus.SubjectDecision{ReceivedThrough: "a", ThroughQueue: "q"}},
		{"sub a, sub a q", bus.SubjectUse{Subject: "a", Queue: "v"}, bus.SubjectDecision{}},
		{"sub a.>, sub a.b q", bus.SubjectUse{Subject: "a.b", Queue: "v"}, bus.SubjectDecision{ReceivedThrough: "a.>"}},
		{"nosub a v.*", bus.SubjectUse{Subject: "a", Queue: "v.1"}, bus.SubjectDecision{}},
		{"nosub a v.*", bus.SubjectUse{Subject: "a"}, bus.SubjectDecision{Allowed: true}},
	} {
		if got := Decide(ForCredential(rightsOfText(t, c.rights)), c.use); !reflect.DeepEqual(got, c.want) {
			t.Errorf("%s: %+v is %+v, want %+v", c.rights, c.use, got, c.want)
		}
	}
}

func TestIncludesExtendedRights(t *testing.T) {
	for _, c := range []struct {
		wider, other string
		want         bool
	}{
		{"preset write-bucket:a", "preset read-bucket:a, inbox", true},
		{"preset read-bucket:a, inbox", "preset read-bucket:a", false},
		{"pub $JS.>, sub _INBOX.>", "preset read-objects:a", true},
		{"mode full", "responses unlimited/unlimited", true},
		{"sub >", "sub a, responses 1/2m", true},
		{"nopub x", "nopub x, responses 1/2m", false}, // a response may go to x
		{"mode subscribe-only", "sub a, nosub $JS.>, nosub $KV.>, nosub $O.>, nosub _INBOX.>, responses 1/2m", false},
		{"responses 2/2m", "responses 1/1m", true},
		{"responses 2/2m", "responses 1/3m", false},
		{"responses 2/2m", "responses unlimited/1m", false},
		{"sub a.>", "sub a.b q", true},
		{"sub a q", "sub a", false},
		{"sub a, sub a q", "sub a", false}, // the plain pattern alone may join every queue group
		{"sub a", "sub a, sub a q", true},
	} {
		if got := Includes(rightsOfText(t, c.wider), rightsOfText(t, c.other)); got != c.want {
			t.Errorf("%s includes %s: %t", c.wider, c.other, got)
		}
	}
}

func TestIntersectExtendedRights(t *testing.T) {
	for _, c := range [][3]string{
		{"preset read-bucket:a, preset call:b", "nopub b.x", "preset read-bucket:a, preset call:b, nopub b.x"},
		{"preset write-bucket:a, preset call:b", "preset read-bucket:a, preset call:c, inbox", "preset read-bucket:a, inbox"},
		{"sub a, responses 5/1m", "sub a, responses 1/2m", "sub a, nopub >, responses 1/1m"},
		{"sub a, responses 1/2m", "nopub x", "sub a, nopub >, nopub x"},
		{"sub a.b, nopub x", "sub a.> q", "sub a.b q, nopub x"},
	} {
		a, b, want := rightsOfText(t, c[0]), rightsOfText(t, c[1]), rightsOfText(t, c[2])
		if got := Intersect(a, b); !got.Equal(want) || !Intersect(b, a).Equal(want) {
			t.Errorf("%s and %s give %s, want %s", a, b, got, want)
		}
	}
}

// When an intersection drops a.b.*, the deny of a.b.*.> goes with it. That deny has kept a.b.x.y from leaking through a.*.
func TestIntersectLeaksNothingNew(t *testing.T) {
	a, b := rightsOf(t, "sub a.*", "sub a.b.*", "sub a.c.d.>"), rightsOf(t, "sub a.*", "sub a.c.d.>", "sub z")
	const leaked = "/a.b.x.y"
	both := Intersect(a, b)
	if deliveries(a, "a.b.x.y")[leaked] || !deliveries(b, "a.b.x.y")[leaked] {
		t.Fatal("the example shows nothing")
	}
	if deliveries(both, "a.b.x.y")[leaked] || !deliveries(both, "a.x")["/a.x"] || both.Validate() != nil {
		t.Errorf("%s and %s give %s", a, b, both)
	}
}

// sequencesOf returns all valid patterns of up to length tokens.
func sequencesOf(length int, tokens ...string) []string {
	all := slices.Clone(tokens)
	for i := 0; i < len(all); i++ {
		for _, token := range tokens {
			if strings.Count(all[i], ".") < length-1 && !strings.HasSuffix(all[i], ">") {
				all = append(all, all[i]+"."+token)
			}
		}
	}
	return all
}

// deliveries returns "QUEUE/SUBJECT" for each of the subjects that some subscription receives, and what r may publish or respond to.
func deliveries(r bus.AccountRights, subjects ...string) map[string]bool {
	p, found := ForCredential(r), map[string]bool{}
	for _, queue := range []string{"", "q", "v", "w"} {
		denied := forQueueGroup(p.Subscribe, queue).Deny
		for _, filter := range sequencesOf(3, "a", "b", "*", ">") {
			if !acceptsSubscription(p.Subscribe, filter, queue, wildcard.Matches) {
				continue
			}
			for _, subject := range subjects {
				if wildcard.Matches(filter, subject) && !wildcard.AnyMatches(denied, subject, wildcard.Matches) {
					found[queue+"/"+subject] = true
				}
			}
		}
	}
	for _, subject := range subjects {
		d := Decide(p, bus.SubjectUse{Publish: true, Subject: subject})
		found["publish "+subject] = d.Allowed
		found["respond "+subject] = d.Allowed || d.AsResponse
	}
	return found
}

// Whatever Includes and Intersect say about random rights holds for what a credential delivers.
func TestComparisonsFollowDeliveries(t *testing.T) {
	if testing.Short() {
		t.Skip("exhaustive")
	}

	random := rand.New(rand.NewPCG(1, 2))
	choices := []string{"responses 1/2m", "responses 2/1m", "preset serve:a/a.*", "preset call:b", "preset publish:a.>", "inbox", "sub a.*", "sub a.b.*"}
	patterns, subjects := sequencesOf(3, "a", "b", "*", ">"), sequencesOf(4, "a", "b", "c")
	some := func() (terms []string) {
		for range 1 + random.IntN(3) {
			pattern := patterns[random.IntN(1+random.IntN(len(patterns)))]
			all := []string{
				"sub " + pattern, "sub " + pattern, "sub " + pattern + " q", "sub " + pattern + " v", "nosub " + pattern, "nosub " + pattern + " q",
				"pub " + pattern, "nopub " + pattern, choices[random.IntN(len(choices))], choices[random.IntN(len(choices))],
			}
			terms = append(terms, all[random.IntN(len(all))])
		}
		return terms
	}
	wantWithin := func(inner, outer bus.AccountRights) {
		t.Helper()
		allowed := deliveries(outer, subjects...)
		for what, isDelivered := range deliveries(inner, subjects...) {
			if isDelivered && !allowed[what] {
				t.Fatalf("%s has %s, and %s has not", inner, what, outer)
			}
		}
	}
	for range 250 {
		shared := some()
		a, b := rightsOf(t, slices.Concat(shared, some())...), rightsOf(t, slices.Concat(shared, some())...)
		if a.Validate() != nil || b.Validate() != nil {
			continue
		}
		both := Intersect(a, b) // it is a or b if one includes the other
		if both.Validate() != nil || !Includes(a, a) || !Includes(a, both) || !Includes(b, both) {
			t.Fatalf("%s and %s give %s: %v", a, b, both, both.Validate())
		}
		wantWithin(both, a)
		wantWithin(both, b)
	}
}

// loginWith returns what a login computes for a limited member of a group that has this many presets.
func loginWith(presets int) (login func()) {
	group := bus.AccountRights{Mode: bus.AccountPatterns, Inbox: "_INBOX.bob"}
	for i := range presets {
		group.Presets = append(group.Presets, bus.Preset(fmt.Sprint("write-bucket:bucket-", i)))
	}
	limits := bus.AccountRights{Mode: bus.AccountPatterns, Publish: bus.SubjectPatterns{Deny: []string{"$KV.*.secret"}}}
	return func() {
		rights := Intersect(group, limits)
		_, _, _ = rights.Validate(), ForCredential(rights), rights.String()
	}
}

// The work of a login grows no faster than the number of presets. The test measures the work in allocations, because they do not
// depend on the machine.
func TestLoginWithPresetsStaysCheap(t *testing.T) {
	const mostForEachPreset = 250
	for _, presets := range []int{4, bus.MaxPresets} {
		if got := testing.AllocsPerRun(5, loginWith(presets)); got > float64(presets*mostForEachPreset) {
			t.Errorf("a login with %d presets allocates %.0f times", presets, got)
		}
	}
}

func BenchmarkLoginWithPresets(b *testing.B) {
	for _, presets := range []int{1, 4, bus.MaxPresets} {
		b.Run(fmt.Sprint(presets), func(b *testing.B) {
			login := loginWith(presets)
			for b.Loop() {
				login()
			}
		})
	}
}
