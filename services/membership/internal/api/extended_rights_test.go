package api

import (
	"encoding/json"
	"net/http"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/apibody"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/record"
)

// An older client sees the mode extended wherever a response has such rights, and the view that the response came from keeps its own.
func TestMaskExtendedRights(t *testing.T) {
	preset := bus.AccountRights{Mode: bus.AccountPatterns, Presets: []bus.Preset{"read-bucket:carts"}}
	plain := bus.AccountRights{Mode: bus.AccountPatterns, Publish: bus.SubjectPatterns{Allow: []string{"orders.>"}}}
	type embedded struct{ Groups []bus.SSOGroup }
	response := struct {
		embedded
		Grants []bus.GrantInfo
	}{
		embedded{[]bus.SSOGroup{{Accounts: []bus.AccountAccess{{AccountRights: preset}}}}},
		[]bus.GrantInfo{
			{AccountRights: preset},
			{AccountRights: plain, Afterwards: &bus.NextGrant{AccountRights: preset}},
		},
	}
	count := func(v any, mode string) int {
		encoded, err := json.Marshal(v)
		if err != nil {
			t.Fatal(err)
		}
		return strings.Count(string(encoded), `"mode":"`+mode+`"`)
	}
	if masked := (rightsSupport{}).maskUnknownRights(response); count(masked, "extended") != 3 || count(masked, "patterns") != 1 {
		t.Errorf("an older client sees %+v", masked)
	}
	if count(response, "patterns") != 4 {
		t.Errorf("the original has changed: %+v", response)
	}
	if (rightsSupport{}).maskUnknownRights(nil) != nil {
		t.Error("no response has become one")
	}
}

// A client that knows presets, but not read-stream, can neither misread a read-only grant nor replace it by accident.
func TestOlderClientKeepsReadOnly(t *testing.T) {
	bucket := bus.AccountRights{Mode: bus.AccountPatterns, Presets: []bus.Preset{"read-bucket:carts"}}
	for features, want := range map[string][2]bus.AccountMode{
		"":                   {"extended", "extended"},
		"topics,rights":      {"extended", "patterns"},
		"rights,read-stream": {"patterns", "patterns"},
	} {
		c := &caller{rightsSupport: rightsSupportOf(http.Header{protocol.FeaturesHeader: {features}})}
		seen := c.maskUnknownRights([]bus.AccountRights{bus.ReadOnlyRights(), bucket}).([]bus.AccountRights)
		if got := [2]bus.AccountMode{seen[0].Mode, seen[1].Mode}; got != want {
			t.Errorf("features %q: the client sees the modes %v, want %v", features, got, want)
		}
		plain := bus.AccountRights{Mode: bus.AccountPatterns, Publish: bus.SubjectPatterns{Allow: []string{"orders.>"}}}
		if err := c.checkRightsNotDropped("web", bus.ReadOnlyRights(), plain); (err != nil) != (want[0] == "extended") {
			t.Errorf("features %q: replacing read-only access returns %v", features, err)
		}
	}
}

func TestOlderClientKeepsExtendedRights(t *testing.T) {
	responder := bus.AccountRights{Mode: bus.AccountPatterns, Responses: bus.NewResponses(0, 0)}
	plain := bus.AccountRights{Mode: bus.AccountPatterns, Subscribe: bus.SubjectPatterns{Allow: []string{"prices.>"}}}
	for name, c := range map[string]struct {
		knowsRights bool
		have, next  bus.AccountRights
		isRefused   bool
	}{
		"patterns replace responses":   {false, responder, plain, true},
		"the same from a newer client": {true, responder, plain, false},
		"patterns replace patterns":    {false, plain, plain, false},
		"subscribe-only replaces them": {false, responder, bus.AccountRights{Mode: bus.AccountSubscribeOnly}, false},
		"the request has responses":    {false, responder, responder, false},
	} {
		client := &caller{knowsRights: c.knowsRights}
		if err := client.checkRightsNotDropped("web", c.have, c.next); (err != nil) != c.isRefused {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// An older client cannot ask for an exception, so its expiry would end the presets that were to follow the present grant.
func TestOlderClientKeepsLaterPresets(t *testing.T) {
	now := time.Now()
	lasting := record.AccountGrant{Account: "shop"}
	exception := lasting
	lasting.Mode, lasting.Presets = bus.AccountPatterns, []bus.Preset{"read-bucket:carts"}
	exception.Mode, exception.ExpiresAt, exception.Afterwards = bus.AccountFull, new(now.Add(time.Hour)), &lasting
	u := record.User{Handle: "web"}.WithAccountGrants([]record.AccountGrant{exception})
	full, later := &exception.AccountRights, apibody.PatchTime{Set: true, Value: new(now.Add(2 * time.Hour))}
	for name, c := range map[string]struct {
		request                grantRequest
		knowsRights, isRefused bool
	}{
		"full for two hours":           {grantRequest{Rights: full, ExpiresAt: later}, false, true},
		"the same from a newer client": {grantRequest{Rights: full, ExpiresAt: later}, true, false},
		"the same as an exception":     {grantRequest{Rights: full, ExpiresAt: later, Temporary: true}, false, false},
		"only the expiry":              {grantRequest{ExpiresAt: later}, false, false},
		"full for good":                {grantRequest{Rights: full, ExpiresAt: apibody.PatchTime{Set: true}}, false, false},
	} {
		client := &caller{knowsRights: c.knowsRights}
		client.state.Now, c.request.Account = now, "shop"
		if err := client.checkUserGrantNotDropped(u, &c.request); (err != nil) != c.isRefused {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// A client that doesn't know queue groups still reads back the mode subscribe-only that it has granted.
func TestOlderClientSeesSubscribeOnlyMode(t *testing.T) {
	granted := []bus.GrantInfo{{AccountRights: bus.SubscribeOnlyRights()}}
	seen, _ := rightsSupport{}.maskUnknownRights(granted).([]bus.GrantInfo)
	if seen[0].Mode != bus.AccountSubscribeOnly || seen[0].AccountRights.Validate() != nil || granted[0].Mode != bus.AccountPatterns {
		t.Errorf("the client sees %+v of %+v", seen, granted)
	}
}
