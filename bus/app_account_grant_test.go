package bus

import (
	"fmt"
	"strings"
	"testing"
)

func publishing(allow, deny string) AccountRights {
	return AccountRights{Mode: AccountPatterns, Publish: SubjectPatterns{Allow: strings.Fields(allow), Deny: strings.Fields(deny)}}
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
