package access

import (
	"crypto/sha256"
	"fmt"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
)

// digestOfMember returns the digest of a session of a group's member who has these limits.
func digestOfMember(group, limits bus.AccountRights) string {
	a := Access{User: record.User{}.WithAccountGrants([]record.AccountGrant{
		{Account: "shop", AccountRights: group, GrantedBy: bus.SSOActor},
		{Account: "shop", AccountRights: limits, LimitsGroup: true},
	})}
	part, _ := a.ForLogin(Login{Account: "shop"}, time.Time{})
	return part.rightsDigest()
}

// The digest is over these texts for good. TestSessionsOfRelease in test/promises compares it with the code of a release.
func TestRightsDigestIsFrozen(t *testing.T) {
	const ofPreset = "preset consume:S/c, "
	const defaultInbox = "default inbox (can read everybody's replies)"
	publishing := func(p bus.SubjectPatterns) bus.AccountRights {
		return bus.AccountRights{Mode: bus.AccountPatterns, Publish: p}
	}
	full := bus.AccountRights{Mode: bus.AccountFull}
	worker := bus.AccountRights{Mode: bus.AccountPatterns, Presets: []bus.Preset{"consume:S/c"}}
	withoutLookup, _ := worker.Permissions()
	responder := bus.AccountRights{
		Mode: bus.AccountPatterns, Responses: bus.NewResponses(0, 0), Inbox: "_INBOX.bob",
		Subscribe: bus.SubjectPatterns{Allow: []string{"a q", "b"}, Deny: []string{"c"}},
	}
	for _, c := range []struct {
		group, limits bus.AccountRights
		text          string
	}{
		{full, full, "full"},
		{worker, full, ofPreset + defaultInbox},
		{worker, publishing(withoutLookup), ofPreset + defaultInbox},
		{publishing(withoutLookup), worker, ofPreset + defaultInbox},
		{
			worker, publishing(bus.SubjectPatterns{Deny: []string{"$JS.API.STREAM.NAMES"}}),
			ofPreset + "deny publish $JS.API.STREAM.NAMES, " + defaultInbox,
		},
		{
			responder, full,
			`allow subscribe "a q" b, deny subscribe c, 1 response within 2m to any subject that a caller names, private inbox _INBOX.bob`,
		},
	} {
		if want := fmt.Sprintf("%.16x", sha256.Sum256([]byte(c.text))); digestOfMember(c.group, c.limits) != want {
			t.Errorf("%s, limited to %s: the digest is not that of %q", c.group, c.limits, c.text)
		}
	}
}
