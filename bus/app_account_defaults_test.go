package bus

import (
	"testing"
	"time"
)

func TestDefaultsOfGrantRequests(t *testing.T) {
	calling := func(inbox string, subscribe ...string) AccountRights {
		return AccountRights{Mode: AccountPatterns, Presets: []Preset{"call:a"}, Inbox: inbox, Subscribe: SubjectPatterns{Allow: subscribe}}
	}
	publishing := func(subscribe ...string) AccountRights {
		return AccountRights{Mode: AccountPatterns, Publish: SubjectPatterns{Allow: []string{"a"}}, Subscribe: SubjectPatterns{Allow: subscribe}}
	}
	has := func(r AccountRights, later ...AccountRights) GrantInfo {
		g := GrantInfo{Account: "shop", Handle: "web", AccountRights: r}
		if len(later) > 0 {
			g.Afterwards = &NextGrant{AccountRights: later[0]}
		}
		return g
	}
	ended := func(r AccountRights, isRevoked bool) GrantInfo {
		return GrantInfo{Account: "shop", AccountRights: r, Ended: true, Revoked: isRevoked, ExpiresAt: &time.Time{}}
	}
	silent, private := calling(""), calling(PrivateInbox)
	full, subscribeOnly := AccountRights{Mode: AccountFull}, AccountRights{Mode: AccountSubscribeOnly}
	muted := AccountRights{Mode: AccountPatterns, Presets: []Preset{"call:a"}, Subscribe: SubjectPatterns{Deny: []string{"_INBOX.>"}}}
	serving := AccountRights{Mode: AccountPatterns, Presets: []Preset{"serve:a"}}

	for name, c := range map[string]struct {
		held            GrantInfo
		requested, want AccountRights
	}{
		"a first preset":                   {GrantInfo{}, silent, private},
		"a grant for another account":      {GrantInfo{Account: "other", AccountRights: silent}, silent, private},
		"the shared inbox by name":         {GrantInfo{}, calling("", "_INBOX.>"), calling("", "_INBOX.>")},
		"every subject by name":            {GrantInfo{}, calling("", ">"), calling("", ">")},
		"a preset without replies":         {GrantInfo{}, serving, serving},
		"a first preset with replies":      {has(serving), silent, private},
		"a preset after full access":       {has(full), silent, private},
		"a repeated preset":                {has(silent), silent, silent},
		"a private inbox from an old name": {has(calling("_INBOX.old")), silent, calling("_INBOX.old")},
		"patterns with the shared inbox":   {has(publishing("_INBOX.>")), silent, silent},
		"patterns that subscribe to all":   {has(publishing()), silent, silent},
		"patterns without an inbox":        {has(publishing("b")), silent, private},
		"patterns with the user's inbox":   {has(publishing("_INBOX.web.>")), silent, calling("_INBOX.web", "_INBOX.web.>")},
		"shared after an exception":        {has(full, silent), silent, silent},
		"shared only as an exception":      {has(silent, calling("_INBOX.web")), silent, calling("_INBOX.web")},
		"all inboxes stay denied":          {has(muted), silent, silent},
		"a preset after subscribe-only":    {has(SubscribeOnlyRights()), silent, private},
		"a renewal":                        {ended(silent, false), silent, silent},
		"after a revocation":               {ended(silent, true), silent, private},
		"first subscribe-only access":      {GrantInfo{}, subscribeOnly, SubscribeOnlyRights()},
		"subscribe-only after full access": {has(full), subscribeOnly, SubscribeOnlyRights()},
		"repeated with queue groups":       {has(subscribeOnly), subscribeOnly, subscribeOnly},
		"repeated without queue groups":    {has(SubscribeOnlyRights()), subscribeOnly, SubscribeOnlyRights()},
	} {
		got := GrantChange{Rights: &c.requested, Amend: true}.WithDefaults("shop", c.held)
		if !got.Rights.Equal(c.want) || got.Amend != (c.requested.Mode == AccountPatterns) {
			t.Errorf("%s: %s, amend %t, want %s", name, got.Rights, got.Amend, c.want)
		}

		// The SDK and the node both complete a request.
		if again := got.WithDefaults("shop", c.held); !again.Rights.Equal(*got.Rights) || again.Amend != got.Amend {
			t.Errorf("%s: completing it again gives %s", name, again.Rights)
		}
	}
}
