package accessfile

import (
	"strings"
	"testing"
)

func TestAccountFileRejectsEverythingElse(t *testing.T) {
	const service = "users: {shop-web: {generate_key: true, machine: true, workload_logins: {pod: {issuer: k8s, account: "
	for text, want := range map[string]string{
		"accounts: {shop: {users: {dan: full}}}\ntests: {dan: can publish a in shop}": "",
		service + "shop}}}}": "",

		service + "bank}}}}":                         `shop.yaml:2: it can't have a workload login for account "bank"`,
		"accounts: {shop: {}, bank: {}}":             "it can't list account bank",
		"accounts: {shop: {groups: {dev: full}}}":    "it can't list single sign-on groups",
		"rooms: {ops: {}}":                           "section rooms",
		"invites: [{handles: web-*}]":                "section invites",
		"issuers: {k8s: {url: https://k8s.example}}": "section issuers",
		"sso: {issuer: https://id.example}":          "section sso",
		"users: {shop-bo: {role: admin}}":            "it can't set role for shop-bo",
		"users: {shop-bo: {status: suspended}}":      "it can't set status",
		"users: {shop-bo: {machine: true}}":          "needs generate_key",
		"tests: {dan: can publish a in bank}":        "is about something else",
		"tests: {dan: can publish ops}":              "is about something else",
	} {
		f, err := ParseNamed("shop.yaml", strings.NewReader("version: 3\n"+text))
		if err != nil {
			t.Fatalf("%s: %v", text, err)
		}
		if err := f.CheckAccountFile("shop"); (err == nil) != (want == "") || (err != nil && !strings.Contains(err.Error(), want)) {
			t.Errorf("%s: got %v, want %q", text, err, want)
		}
	}
}
