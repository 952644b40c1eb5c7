package bus

import (
	"crypto/rand"
	"strings"
	"testing"
)

func TestPublicTextIsNoSecret(t *testing.T) {
	texts := []string{
		"ubi_...", "clubs_internationalization", "ubi_0123456789abcdef", "ssh=root@host1", "https://n1/a@b", "tls://n1,root@n2",
		"-----BEGIN CERTIFICATE-----\nMC4C",
		"UAASUA" + strings.Repeat("A", 50), "state=SUA" + rand.Text()[3:], SystemKey().NKey(),
	}
	for _, text := range texts {
		if got := RedactSecrets(text); got != text || ContainsSecret(text) {
			t.Errorf("%s: %s", text, got)
		}
	}
}
