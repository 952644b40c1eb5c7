package sso

import (
	"encoding/json"
	"testing"
)

// Only a claim that is really absent may mean that a person is in no group.
func TestGroupsUnreadable(t *testing.T) {
	for text, want := range map[string]bool{
		`{}`:                                  false,
		`{"groups":null}`:                     false,
		`{"groups":["a"]}`:                    false,
		`{"_claim_names":{"address":"src1"}}`: false,
		`{"groups":{"a":{}}}`:                 true,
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
