package sso

import (
	"encoding/json"
	"reflect"
	"testing"
)

// Only a claim that is really absent may mean that a person is in no group.
func TestGroupsUnreadable(t *testing.T) {
	for text, want := range map[string]bool{
		`{}`:                                  false,
		`{"groups":null}`:                     false,
		`{"groups":["a"]}`:                    false,
		`{"_claim_names":{"address":"src1"}}`: false,
		`{"groups":{"a":{}}}`:                 false,
		`{"groups":{"a":1}}`:                  true,
		`{"groups":[1]}`:                      true,
		`{"_claim_names":{"groups":"src1"}}`:  true,
		`{"hasgroups":true}`:                  true,
	} {
		var claims map[string]json.RawMessage
		if err := json.Unmarshal([]byte(text), &claims); err != nil {
			t.Fatal(err)
		}
		if got := groupsUnreadable(claims, ""); got != want {
			t.Errorf("%s: %t, want %t", text, got, want)
		}
	}
}

// Groups are read from lists, maps and nested objects. A value of an unknown form is never taken for "no groups".
func TestGroupShapes(t *testing.T) {
	const zitadel = "urn:zitadel:iam:org:project:roles"
	for _, x := range []struct {
		claim, text string
		want        []string
		unreadable  bool
	}{
		{"realm_access.roles", `{"realm_access":{"roles":["a","b"]}}`, []string{"a", "b"}, false},
		{"resource_access.bus.corp.roles", `{"resource_access":{"bus":{},"bus.corp":{"roles":["a"]}}}`, []string{"a"}, false},
		{"https://corp.example/groups", `{"https://corp.example/groups":["a"]}`, []string{"a"}, false},
		{"a.b", `{"a.b":["literal"],"a":{"b":["nested"]}}`, []string{"literal"}, false},
		{zitadel, `{"` + zitadel + `":{"b":{"1":"corp"},"a":{"1":"corp"}}}`, []string{"a", "b"}, false},
		{"", `{"groups":{"a":true,"b":false}}`, []string{"a"}, false},
		{"", `{"groups":{}}`, []string{}, false},
		{"realm_access.roles", `{"realm_access":{}}`, nil, false},
		{"realm_access.roles", `{}`, nil, false},
		{"realm_access.roles", `{"realm_access":"a"}`, nil, true},
		{"realm_access", `{"realm_access":{"roles":["a"]}}`, nil, true},
		{"realm_access.roles", `{"_claim_names":{"realm_access":"src1"}}`, nil, true},
		{"", `{"groups":{"a":"false"}}`, nil, true},
	} {
		var claims claimSet
		if err := json.Unmarshal([]byte(x.text), &claims); err != nil {
			t.Fatal(err)
		}
		got, unreadable := parseGroups(claims, x.claim), groupsUnreadable(claims, x.claim)
		if !reflect.DeepEqual(got, x.want) || unreadable != x.unreadable {
			t.Errorf("%s in %s: %#v, unreadable %t", x.claim, x.text, got, unreadable)
		}
	}
}

func FuzzParseGroups(f *testing.F) {
	f.Add(`{"a":{"b.c":{"d":{}}}}`, "a.b.c")
	f.Add(`{"":{"":[]},"keys":[{"kty":"EC"}]}`, "..")
	f.Fuzz(func(t *testing.T, text, claim string) {
		var claims claimSet
		if json.Unmarshal([]byte(text), &claims) != nil {
			return
		}
		if parseGroups(claims, claim) != nil && groupsUnreadable(claims, claim) {
			t.Error("the groups are both read and unreadable")
		}
		if !json.Valid(dropUnusableKeys([]byte(text))) {
			t.Error("the key set is no JSON any more")
		}
	})
}
