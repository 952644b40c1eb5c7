package clustercmd

import (
	"testing"

	"unibus.internal/internal/natsd/logline"
)

func TestViolationHintAsksAboutTheDeniedSubject(t *testing.T) {
	for want, e := range map[string]logline.Entry{
		"unibusctl acl can-i web publish pay.a --account shop":             {Kind: logline.Publish, Account: "shop", Subject: "pay.a"},
		"unibusctl acl can-i web publish '$JS.API.INFO;id' --account shop": {Kind: logline.Publish, Account: "shop", Subject: "$JS.API.INFO;id"},
		"": {Kind: logline.Publish, Account: "shop", Subject: "--json"},
	} {
		if got := checkViolationCommand(e, "web"); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
