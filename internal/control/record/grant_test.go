package record

import (
	"fmt"
	"strings"
	"testing"

	"unibus.internal/bus"
)

// A login token has 160 random bits, only its own record matches it, and it is hidden wherever a person pastes it.
func TestLoginTokenSecret(t *testing.T) {
	secret, stored := GenerateLoginToken()
	other, _ := GenerateLoginToken()
	random := secret[strings.LastIndex(secret, "_")+1:]
	if id, ok := bus.LoginTokenID(secret); !ok || id != stored.ID || 5*len(random) != 160 || strings.Contains(fmt.Sprint(stored), random) {
		t.Errorf("%s is stored as %+v", secret, stored)
	}
	if !stored.Matches(secret) || stored.Matches(other) || stored.Matches("") || (LoginToken{}).Matches("") {
		t.Error("a record matches another secret, or not its own")
	}
	for _, text := range []string{secret, "pass=" + secret, secret[:40]} {
		if strings.Contains(bus.RedactSecrets(text), random[:12]) {
			t.Errorf("%q stays readable", text)
		}
	}
}
