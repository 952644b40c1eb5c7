package accessfile

import (
	"strings"
	"testing"

	"unibus.internal/bus"
)

// A file of version 1 was written without knowledge of userinfo, and leaves it alone.
func TestSSOSettingsOfAFile(t *testing.T) {
	have := bus.SSOSettings{Issuer: "https://id.example.org", Client: "unibus", Userinfo: new(true)}
	const section = "sso:\n  issuer: https://id.example.org\n  client: unibus\n"
	settings := func(text string) (bus.SSOSettings, error) {
		f, err := Parse(strings.NewReader(text))
		if err != nil {
			t.Fatal(err)
		}
		return f.SSOSettings(have)
	}
	for text, want := range map[string]bool{
		section: true, "version: 2\n" + section: false, section + "  userinfo: false\n": false,
		"version: 2\n" + section + "  userinfo: true\n": true, strings.Replace(section, "unibus", "other", 1): false,
	} {
		if got, err := settings(text); err != nil || got.UsesUserinfo() != want {
			t.Errorf("%s: %+v, %v", text, got, err)
		}
	}
	if _, err := settings(section + "  scopes: openid,groups\n"); bus.CodeOf(err) != bus.Invalid {
		t.Errorf("scopes with commas: %v", err)
	}
}
