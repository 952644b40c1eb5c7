package protocol

import (
	"strings"
	"testing"

	"unibus.internal/bus"
)

// Any topic that a NATS client publishes in a plain room is sanitized to a valid one.
func TestReceivedTopics(t *testing.T) {
	for sent, want := range map[string]string{
		"log.n1":                  "log.n1",
		"a\nBcc: mallory@x.org":   "a-Bcc--mallory-x.org",
		"disk/n1.°C":              "disk-n1.-C",
		"a..b.":                   "a.b",
		"":                        "-",
		".":                       "-",
		strings.Repeat("x", 65):   strings.Repeat("x", 64),
		strings.Repeat("x.", 20):  strings.Repeat("x.", 15) + "x",
		"\xff<!channel>":          "---channel-",
		"_re.UABC.id\u2028second": "_re.UABC.id-second",
	} {
		got := ReceivedTopic(sent)
		if _, err := bus.ParseTopic(got); got != want || err != nil {
			t.Errorf("%q arrives as %q, want %q: %v", sent, got, want, err)
		}
	}
}
