package impact

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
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

// Responses widen a grant, and a diff says when a direction closes.
func TestConsequencesOfExtendedRights(t *testing.T) {
	holding := func(text string) bus.UserAccess {
		return bus.UserAccess{Grants: []bus.GrantInfo{{Account: "shop", AccountRights: rightsOfText(t, text)}}}
	}
	for _, c := range [][3]string{
		{"pub a", "pub a, responses 1/2m", "+[1 response within 2m to any subject that a caller names] -[] wider=true narrower=false"},
		{"pub a", "pub a, preset serve:b", "+[preset serve:b] -[subscribe to any other subject] wider=true narrower=true"},
		{"sub a, responses 1/2m", "sub a", "+[publish to any other subject] -[1 response within 2m to any subject that a caller names] wider=true narrower=false"},
		{"preset call:b", "preset call:b, inbox", "+[private inbox _INBOX.bob] -[" + bus.DefaultInboxTerm + "] wider=false narrower=true"},
	} {
		d := ConsequencesOf(holding(c[0]), holding(c[1]), time.Now()).Grants[0]
		if got := fmt.Sprintf("+%v -%v wider=%t narrower=%t", d.Added, d.Removed, d.Widens, d.Narrows); got != c[2] {
			t.Errorf("from %s to %s: %s", c[0], c[1], got)
		}
	}
}
