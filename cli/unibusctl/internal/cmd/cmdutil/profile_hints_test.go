package cmdutil

import (
	"cmp"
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
