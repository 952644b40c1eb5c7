package join

import (
	"strings"
	"testing"

	"unibus.internal/bus"
)

// These handles must never change, or a rebuilt host would get another handle.
func TestHostNamesBecomeHandles(t *testing.T) {
	for name, want := range map[string]bus.Handle{
		"web-1":                  "web-1",
		"WEB-01":                 "web-01",
		"Web-1.fra.example.org.": "web-1-fra-example-org",
		strings.Repeat("a", 32):  bus.Handle(strings.Repeat("a", 32)),

		"ip-10-0-0-1.eu-central-1.compute.internal": "ip-10-0-0-1-eu-central-1bc2dd44b",
		"ip-10-0-0-1.eu-central-1.compute.example":  "ip-10-0-0-1-eu-central-135c4be62",

		"":                                "",
		"1web":                            "",
		"Ann Smith":                       "",
		"SUA" + strings.Repeat("SEED", 9): "",
	} {
		if got, err := HandleOfHost(name); got != want || (err == nil) != (want != "") {
			t.Errorf("%q: %q, %v; want %q", name, got, err, want)
		}
	}
}
