package bus

import (
	"fmt"
	"strings"
	"testing"
	"time"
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
		"responses unlimited/unlimited":       "",
		"preset consume-shared:shop/ORDERS/w": "",
		"inbox, sub a.*.x":                    "",

		"preset bucket:carts":                 "the kinds are publish, consume",
		"preset read-bucket":                  "write read-bucket:BUCKET",
		"preset read-bucket:*":                "write read-bucket:BUCKET",
		"preset read-bucket:a.b":              "write read-bucket:BUCKET",
		"preset consume:ORDERS":               "write consume:STREAM/CONSUMER",
		"preset consume:ORDERS/>":             "write consume:STREAM/CONSUMER",
		"preset consume-shared:ORDERS/w":      "write consume-shared:ACCOUNT/STREAM/CONSUMER",
		"preset consume-shared:*/ORDERS/w":    "write consume-shared:ACCOUNT/STREAM/CONSUMER",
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
