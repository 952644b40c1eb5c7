package bus

import (
	"fmt"
	"strings"
	"testing"
)

func publishing(allow, deny string) AccountRights {
	return AccountRights{Mode: AccountPatterns, Publish: SubjectPatterns{Allow: strings.Fields(allow), Deny: strings.Fields(deny)}}
}

// Includes decides whether a change widens a grant, so it must never say yes to more.
func TestAccountRightsInclude(t *testing.T) {
	full, watch := AccountRights{Mode: AccountFull}, AccountRights{Mode: AccountSubscribeOnly}
	deaf := AccountRights{Mode: AccountPatterns, Subscribe: SubjectPatterns{Allow: []string{"a"}}}
	for _, c := range []struct {
		a, b AccountRights
		want bool
	}{
		{full, watch, true},
		{watch, full, false},
		{full, publishing("a.>", ""), true},
		{publishing("a.>", ""), full, false},
		{publishing("a.>", ""), publishing("a.b a.*.c", ""), true},
		{publishing("a.*", ""), publishing("a.>", ""), false},
		{publishing("a.>", ""), publishing("", "b"), false},
		{publishing("", "a.b"), publishing("", "a.>"), true},
		{publishing("", "a.>"), publishing("", "a.b"), false},
		{publishing("a.>", "a.b"), publishing("a.>", ""), false},
		{publishing("a.>", ""), watch, true},
		{watch, publishing("", ">"), false}, // the second may read inboxes
		{deaf, watch, false},
		{AccountRights{Mode: "later"}, watch, false},
	} {
		if got := c.a.Includes(c.b); got != c.want {
			t.Errorf("%q includes %q: %t", c.a, c.b, got)
		}
	}
}

func TestAccountRightsValidate(t *testing.T) {
	for _, pattern := range []string{">", "*", "a.*.b.>", "$JS.API.STREAM.DELETE.*", "_INBOX.>", "a/b:c"} {
		if err := publishing(pattern, "").Validate(); err != nil {
			t.Errorf("%q: %v", pattern, err)
		}
	}
	for _, pattern := range []string{"", "a..b", ".a", "a.", "a.>.b", "a*", "a>", "a b c", "a,b", `a"`, "{user}.>", "a\n", strings.Repeat("a", 129)} {
		r := AccountRights{Mode: AccountPatterns, Subscribe: SubjectPatterns{Deny: []string{pattern}}}
		if CodeOf(r.Validate()) != Invalid {
			t.Errorf("%q is accepted", pattern)
		}
	}
	withPatterns := publishing("a", "")
	withPatterns.Mode = AccountFull
	for _, r := range []AccountRights{{}, {Mode: AccountPatterns}, withPatterns} {
		if r.Validate() == nil {
			t.Errorf("%+v is accepted", r)
		}
	}
	var many []string
	for n := range 100 {
		many = append(many, fmt.Sprintf("%0128d", n))
	}
	if ValidateAccountAccess([]AccountAccess{{"shop", publishing(strings.Join(many, " "), "")}}) == nil {
		t.Error("patterns that fill a user's record are accepted")
	}
}

// A login token has 160 random bits, only its own record matches it, and it is hidden wherever a person pastes it.
func TestLoginTokenSecret(t *testing.T) {
	secret, stored := GenerateLoginToken()
	other, _ := GenerateLoginToken()
	random := secret[strings.LastIndex(secret, "_")+1:]
	if id, ok := LoginTokenID(secret); !ok || id != stored.ID || 5*len(random) != 160 || strings.Contains(fmt.Sprint(stored), random) {
		t.Errorf("%s is stored as %+v", secret, stored)
	}
	if !stored.Matches(secret) || stored.Matches(other) || stored.Matches("") || (LoginToken{}).Matches("") {
		t.Error("a record matches another secret, or not its own")
	}
	for _, text := range []string{secret, "pass=" + secret, secret[:40]} {
		if strings.Contains(RedactSecrets(text), random[:12]) {
			t.Errorf("%q stays readable", text)
		}
	}
}
