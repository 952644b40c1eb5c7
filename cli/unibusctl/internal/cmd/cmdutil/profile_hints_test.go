package cmdutil

import (
	"cmp"
	"os"
	"strings"
	"testing"
)

func TestHintsKeepTheProfile(t *testing.T) {
	for hint, want := range map[string]string{
		"unibusctl apply a.yaml --yes":                    "unibusctl --profile './my bus' apply a.yaml --yes",
		"first: unibusctl --direct room remove ops bob":   "first: unibusctl --profile './my bus' --direct room remove ops bob",
		"an admin runs: unibusctl account grant shop bob": "",
		"ask an admin to run: unibusctl user set bob":     "",
		"an admin must run: unibusctl room add ops bob":   "",
		"unibusctl help ci":                               "",
	} {
		if got := addProfile(hint, "./my bus"); got != cmp.Or(want, hint) {
			t.Errorf("%s: %s", hint, got)
		}
	}
}

// Only its wording shows that a hint is for someone else, who has a different profile. A reworded hint must still match.
func TestFrozenHintsForOtherPeople(t *testing.T) {
	const repository = "../../../../../"
	for file, want := range map[string]int{
		"bus/access/sso.go":                                          2,
		"bus/change/consent.go":                                      1,
		"bus/change/enroll_rules.go":                                 1,
		"bus/change/handles.go":                                      1,
		"bus/change/login_tokens.go":                                 1,
		"bus/change/rooms.go":                                        1,
		"bus/roomkeys/keys.go":                                       1,
		"cli/unibusctl/internal/cmd/accesscmd/account.go":            1,
		"cli/unibusctl/internal/cmd/accesscmd/credential_machine.go": 1,
		"cli/unibusctl/internal/cmd/accesscmd/join.go":               1,
		"cli/unibusctl/internal/cmd/migratecmd/migrate_copy.go":      1,
		"cli/unibusctl/internal/join/join.go":                        1,
	} {
		source, err := os.ReadFile(repository + file)
		if err != nil {
			t.Fatal(err)
		}
		got := 0
		for line := range strings.Lines(string(source)) {
			if accessCommandPattern.MatchString(line) && otherPersonPattern.MatchString(line) {
				got++
			}
		}
		if got != want {
			t.Errorf("%s: %d hints match otherPersonPattern, want %d", file, got, want)
		}
	}
}
