package bus

import (
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus/wire/wildcard"
)

// rightsOf reads terms such as "preset serve:a", "pub a.>", "nosub a q", "responses 1/2m" and "inbox", for the user bob.
func rightsOf(t testing.TB, terms ...string) AccountRights {
	t.Helper()
	r := AccountRights{Mode: AccountPatterns}
	lists := map[string]*[]string{"pub": &r.Publish.Allow, "nopub": &r.Publish.Deny, "sub": &r.Subscribe.Allow, "nosub": &r.Subscribe.Deny}
	for _, term := range terms {
		switch word, value, _ := strings.Cut(term, " "); word {
		case "preset":
			r.Presets = append(r.Presets, Preset(value))
		case "inbox":
			r.Inbox = "_INBOX.bob"
		case "responses":
			var err error
			if r.Responses, err = ParseResponses(value); err != nil {
				t.Fatal(err)
			}
		case "mode":
			r.Mode = AccountMode(value)
		default:
			*lists[word] = append(*lists[word], value)
		}
	}
	return r
}

func rightsOfText(t testing.TB, text string) AccountRights {
	t.Helper()
	return rightsOf(t, strings.Split(text, ", ")...)
}

func TestValidateExtendedRights(t *testing.T) {
	long := strings.Repeat("x", 100)
	for text, refusal := range map[string]string{
		"preset publish:orders.>, preset consume:ORDERS/w, preset serve:prices, preset call:prices/shop.prices.*": "",
		"preset write-bucket:home-{handle}, preset read-objects:files, preset serve:{handle}, inbox":              "",
		"sub orders.> workers, nosub > v1.*, pub status.{handle}.>, sub cmd.> {handle}":                           "",
		"responses unlimited/unlimited": "",
		"inbox, sub a.*.x":              "",

		"preset bucket:carts":                 "the kinds are publish, consume",
		"preset read-bucket":                  "write read-bucket:BUCKET",
		"preset read-bucket:*":                "write read-bucket:BUCKET",
		"preset read-bucket:a.b":              "write read-bucket:BUCKET",
		"preset consume:ORDERS":               "write consume:STREAM/CONSUMER",
		"preset consume:ORDERS/>":             "write consume:STREAM/CONSUMER",
		"preset publish:>":                    "write publish:SUBJECT",
		"preset publish:*.API.>":              "write publish:SUBJECT",
		"preset publish:$JS.API.>":            "write publish:SUBJECT",
		"preset serve:_INBOX":                 "write serve:NAME",
		"preset serve:a/_INBOX.>":             "write serve:NAME",
		"preset read-bucket:" + long + "x":    "longer than 128",
		"pub " + long + ".{handle}":           "up to 128",
		"pub a-{handle}":                      "one subject",
		"pub a q":                             "only subscribe patterns",
		"sub a q r":                           "one subject",
		"sub a ":                              "one subject",
		"inbox, sub _INBOX.>":                 "inboxes of others",
		"inbox, sub *":                        "inboxes of others",
		"inbox, sub > q":                      "inboxes of others",
		"mode subscribe-only, responses 1/2m": "can't be combined with presets, response limits",
		"mode full, preset serve:a":           "can't be combined with presets, response limits",
		"mode extended, pub a":                "older client",
		strings.Repeat("preset serve:a, ", MaxPresets) + "preset serve:b": "at most 32",
	} {
		r := rightsOfText(t, text)
		err := r.Validate()
		if (err == nil) != (refusal == "") || !strings.Contains(fmt.Sprint(err), refusal) {
			t.Errorf("%.80s: %v, want %q", text, err, refusal)
		}
		if err == nil && (!r.IsExtended() || r.For(longestHandle).Validate() != nil) {
			t.Errorf("%s is not extended, or not valid for every user", text)
		}
	}
}

func TestParseResponses(t *testing.T) {
	for text, want := range map[string]Responses{
		"1/2m": {1, 120_000}, "5/500ms": {5, 500}, "unlimited/1h30m": {-1, 5_400_000}, "2/unlimited": {2, -1},
		"": {}, "1": {}, "0/2m": {}, "-1/2m": {}, "1/0s": {}, "1/1us": {}, "1/400d": {}, "true": {},
	} {
		got, err := ParseResponses(text)
		if (err != nil) != want.IsZero() || (err == nil && (got != want || got.Text() != text)) {
			t.Errorf("%q is %+v (%s), %v", text, got, got.Text(), err)
		}
	}
	if NewResponses(0, 0) != (Responses{1, 120_000}) || NewResponses(-5, -time.Second) != (Responses{-1, -1}) {
		t.Error("the defaults are not those of nats-server")
	}
}

// A valid preset stays within valid patterns, and responses survive an export.
func FuzzParseRights(f *testing.F) {
	for _, seed := range []string{"consume:ORDERS/{handle}", "serve:a/b.*", "write-objects:x", "publish:", "3/90s"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if p, err := ParsePreset(text); err == nil {
			publish, subscribe := AccountRights{Mode: AccountPatterns, Presets: []Preset{p}}.For("bob").Permissions()
			if err := (AccountRights{Mode: AccountPatterns, Publish: publish, Subscribe: subscribe}).Validate(); err != nil {
				t.Error(err)
			}
			if publish.accepts("$JS.API.STREAM.DELETE.KV_x", wildcard.Matches) {
				t.Errorf("%s deletes streams", p)
			}
		}
		if r, err := ParseResponses(text); err == nil {
			if again, _ := ParseResponses(r.Text()); again != r {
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
	got := rightsOf(t, "preset read-bucket:a", "nopub $JS.API.CONSUMER.>").Warnings()
	if len(got) != 1 || !strings.Contains(got[0], "read-bucket:a needs to publish to $JS.API.CONSUMER.CREATE.KV_a") {
		t.Errorf("a deny that breaks a preset: %q", got)
	}
}

func TestDecideExtendedRights(t *testing.T) {
	for _, c := range []struct {
		rights string
		use    SubjectUse
		want   SubjectDecision
	}{
		{"preset read-bucket:a", SubjectUse{Publish: true, Subject: "$JS.API.DIRECT.GET.KV_a.$KV.a.k"}, SubjectDecision{Allowed: true}},
		{"preset read-bucket:a", SubjectUse{Publish: true, Subject: "$JS.API.STREAM.DELETE.KV_a"}, SubjectDecision{}},
		{"preset read-bucket:a", SubjectUse{Subject: "orders.new"}, SubjectDecision{}},
		{"preset read-bucket:a", SubjectUse{Subject: "_INBOX.ann.1"}, SubjectDecision{Allowed: true}},
		{"preset read-bucket:a, inbox", SubjectUse{Subject: "_INBOX.ann.1"}, SubjectDecision{}},
		{"preset serve:a", SubjectUse{Publish: true, Subject: "_R_.x.y"}, SubjectDecision{Allowed: true}},
		{"preset serve:a", SubjectUse{Subject: "_INBOX.ann.1"}, SubjectDecision{}},
		{"responses 1/2m", SubjectUse{Publish: true, Subject: "x"}, SubjectDecision{AsResponse: true}},
		{"responses 1/2m, pub >, nopub x", SubjectUse{Publish: true, Subject: "x"}, SubjectDecision{AsResponse: true}},
		{"responses 1/2m", SubjectUse{Publish: true, Subject: "$JS.API.INFO"}, SubjectDecision{}},
		{"sub a q", SubjectUse{Subject: "a", Queue: "q"}, SubjectDecision{Allowed: true}},
		{"sub a q", SubjectUse{Subject: "a", Queue: "v"}, SubjectDecision{}},
		{"sub a q", SubjectUse{Subject: "a"}, SubjectDecision{ReceivedThrough: "a", ThroughQueue: "q"}},
		{"sub a, sub a q", SubjectUse{Subject: "a", Queue: "v"}, SubjectDecision{}},
		{"sub a.>, sub a.b q", SubjectUse{Subject: "a.b", Queue: "v"}, SubjectDecision{ReceivedThrough: "a.>"}},
		{"nosub a v.*", SubjectUse{Subject: "a", Queue: "v.1"}, SubjectDecision{}},
		{"nosub a v.*", SubjectUse{Subject: "a"}, SubjectDecision{Allowed: true}},
	} {
		if got := rightsOfText(t, c.rights).CredentialPermissions().Decide(c.use); !reflect.DeepEqual(got, c.want) {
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
		if got := rightsOfText(t, c.wider).Includes(rightsOfText(t, c.other)); got != c.want {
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
		if got := a.Intersect(b); !got.Equal(want) || !b.Intersect(a).Equal(want) {
			t.Errorf("%s and %s give %s, want %s", a, b, got, want)
		}
	}
}

// When an intersection drops a.b.*, the deny of a.b.*.> goes with it. That deny has kept a.b.x.y from leaking through a.*.
func TestIntersectLeaksNothingNew(t *testing.T) {
	a, b := rightsOf(t, "sub a.*", "sub a.b.*", "sub a.c.d.>"), rightsOf(t, "sub a.*", "sub a.c.d.>", "sub z")
	const leaked = "/a.b.x.y"
	both := a.Intersect(b)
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
func deliveries(r AccountRights, subjects ...string) map[string]bool {
	p, found := r.CredentialPermissions(), map[string]bool{}
	for _, queue := range []string{"", "q", "v", "w"} {
		denied := p.Subscribe.forQueueGroup(queue).Deny
		for _, filter := range sequencesOf(3, "a", "b", "*", ">") {
			if !p.Subscribe.acceptsSubscription(filter, queue, wildcard.Matches) {
				continue
			}
			for _, subject := range subjects {
				if wildcard.Matches(filter, subject) && !anyPatternMatches(denied, subject, wildcard.Matches) {
					found[queue+"/"+subject] = true
				}
			}
		}
	}
	for _, subject := range subjects {
		d := p.Decide(SubjectUse{Publish: true, Subject: subject})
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
	wantWithin := func(inner, outer AccountRights) {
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
		both := a.Intersect(b) // it is a or b if one includes the other
		if both.Validate() != nil || !a.Includes(a) || !a.Includes(both) || !b.Includes(both) {
			t.Fatalf("%s and %s give %s: %v", a, b, both, both.Validate())
		}
		wantWithin(both, a)
		wantWithin(both, b)
	}
}

// Responses widen a grant, and a diff says when a direction closes.
func TestConsequencesOfExtendedRights(t *testing.T) {
	holding := func(text string) UserAccess {
		return UserAccess{Grants: []GrantInfo{{Account: "shop", AccountRights: rightsOfText(t, text)}}}
	}
	for _, c := range [][3]string{
		{"pub a", "pub a, responses 1/2m", "+[1 response within 2m to any subject that a caller names] -[] wider=true narrower=false"},
		{"pub a", "pub a, preset serve:b", "+[preset serve:b] -[subscribe to any other subject] wider=true narrower=true"},
		{"sub a, responses 1/2m", "sub a", "+[publish to any other subject] -[1 response within 2m to any subject that a caller names] wider=true narrower=false"},
		{"preset call:b", "preset call:b, inbox", "+[private inbox _INBOX.bob] -[" + DefaultInboxTerm + "] wider=false narrower=true"},
	} {
		d := ConsequencesOf(holding(c[0]), holding(c[1]), time.Now()).Grants[0]
		if got := fmt.Sprintf("+%v -%v wider=%t narrower=%t", d.Added, d.Removed, d.Widens, d.Narrows); got != c[2] {
			t.Errorf("from %s to %s: %s", c[0], c[1], got)
		}
	}
}

// loginWith returns what a login computes for a limited member of a group that has this many presets.
func loginWith(presets int) (login func()) {
	group := AccountRights{Mode: AccountPatterns, Inbox: "_INBOX.bob"}
	for i := range presets {
		group.Presets = append(group.Presets, Preset(fmt.Sprint("write-bucket:bucket-", i)))
	}
	limits := AccountRights{Mode: AccountPatterns, Publish: SubjectPatterns{Deny: []string{"$KV.*.secret"}}}
	return func() {
		rights := group.Intersect(limits)
		_, _, _ = rights.Validate(), rights.CredentialPermissions(), rights.String()
	}
}

// The work of a login grows no faster than the number of presets. The test measures the work in allocations, because they do not
// depend on the machine.
func TestLoginWithPresetsStaysCheap(t *testing.T) {
	const mostForEachPreset = 250
	for _, presets := range []int{4, MaxPresets} {
		if got := testing.AllocsPerRun(5, loginWith(presets)); got > float64(presets*mostForEachPreset) {
			t.Errorf("a login with %d presets allocates %.0f times", presets, got)
		}
	}
}

func BenchmarkLoginWithPresets(b *testing.B) {
	for _, presets := range []int{1, 4, MaxPresets} {
		b.Run(fmt.Sprint(presets), func(b *testing.B) {
			login := loginWith(presets)
			for b.Loop() {
				login()
			}
		})
	}
}
