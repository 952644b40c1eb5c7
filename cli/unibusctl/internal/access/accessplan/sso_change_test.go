package accessplan

import (
	"strings"
	"testing"

	"unibus.internal/bus"
)

func TestPlanShowsWhomANewProviderAffects(t *testing.T) {
	const (
		moved = "sso: {issuer: 'https://new.example.org', client: unibus"
		entry = ", previous: [{issuer: 'https://old.example.org', client: unibus"
		offer = `previous: [{issuer: "https://old.example.org", client: "unibus", same_provider: true}]`
	)
	for file, want := range map[string]struct {
		notes   []string
		refused bool
	}{
		moved + "}": {[]string{
			"on their machine: bob",
			"could sign in under a new name, unless the provider refuses them: gone (revoked)", offer,
		}, true},
		"sso: {issuer: 'https://old.example.org', client: other}": {[]string{"gone (revoked)", offer}, true},
		moved + entry + ", same_provider: true}]}":                {[]string{"whoever is out stays out: gone (revoked), bob"}, false},
		moved + entry + ", same_provider: false}]}": {[]string{
			"on their machine: bob",
			"refuses them: gone (revoked)",
		}, false},
		"sso: {issuer: 'https://old.example.org', client: unibus}": {nil, false},
	} {
		for _, switchedOff := range []bool{false, true} {
			s, _ := testState(t)
			account := &bus.Account{Issuer: "https://old.example.org", Client: "unibus"}
			s.Users[1].Account, s.Users[4].Account = account, account
			if !switchedOff {
				s.SSO = bus.SSOSettings{Issuer: account.Issuer, Client: account.Client}
			}
			p, err := planOf(file, s, Options{})
			if err != nil || len(p.Steps) != 1 || want.refused != (p.Refusal != nil) || (want.notes == nil && p.Notes != nil) {
				t.Errorf("%s: %q, notes %q, refusal %v, error %v", file, stepsOf(p), p.Notes, p.Refusal, err)
			}
			for _, note := range want.notes {
				if !strings.Contains(strings.Join(p.Notes, "\n"), note) {
					t.Errorf("%s: the notes lack %q: %q", file, note, p.Notes)
				}
			}
		}
	}
	s, _ := testState(t)
	if _, err := planOf(moved+entry+"}]}", s, Options{}); err == nil || !strings.Contains(err.Error(), "needs same_provider") {
		t.Errorf("an entry without the answer: %v", err)
	}
}
