package bus

import (
	"strings"
	"testing"
)

func TestParseShare(t *testing.T) {
	for row, want := range map[string]AppShare{
		"from=shop to=stats subjects=orders.> as=shop.orders.>": {From: "shop", To: "stats", Kind: ShareSubjects, Subject: "orders.>", As: "shop.orders.>"},
		"service=a.*.b=c.* to=stats  from=shop as=a.*.b=c.*":    {From: "shop", To: "stats", Kind: ShareService, Subject: "a.*.b=c.*"},
		"from=shop to=stats consumer=KV_prices/to-stats":        {From: "shop", To: "stats", Kind: ShareConsumer, Stream: "KV_prices", Consumer: "to-stats"},
	} {
		if got, err := ParseShare(row); got != want || err != nil {
			t.Errorf("%s: %#v, %v", row, got, err)
		}
	}
}

func TestSharesThatReachTooFarAreRefused(t *testing.T) {
	const sides = "from=shop to=stats "
	for row, want := range map[string]string{
		"":                                            "needs from=ACCOUNT",
		"from=shop subjects=a":                        "needs from=ACCOUNT",
		"from=SYS to=stats subjects=a":                "account name",
		"from=shop to=shop subjects=a":                "with itself",
		sides:                                         "needs one of",
		sides + "subjects":                            "expected key=value",
		sides + "subjects=a subjects=b":               "given twice",
		sides + "subjects=a service=b":                "a separate share for each",
		sides + "service=a share=true":                "unknown key",
		sides + "subjects=>":                          "could reach inboxes",
		sides + "service=*.API.>":                     "could reach inboxes",
		sides + "service=$JS.API.STREAM.DELETE.A":     "could reach inboxes",
		sides + "subjects=_INBOX.>":                   "could reach inboxes",
		sides + "subjects=a.> as=$KV.prices.>":        "could reach inboxes",
		sides + "subjects=a.> as=>":                   "could reach inboxes",
		sides + "subjects=a.* as=b.>":                 "same wildcards",
		sides + "subjects=a.* as=b.$1":                "a pattern has",
		sides + `subjects=a"}`:                        "a pattern has",
		sides + "subjects=a;b":                        "a pattern has",
		sides + "subjects=a.>.b":                      "a pattern has",
		sides + "subjects=.a":                         "a pattern has",
		sides + "service=" + strings.Repeat("a", 101): "a pattern has",
		sides + "consumer=ORDERS":                     "expected STREAM/CONSUMER",
		sides + "consumer=ORDERS/*":                   "expected STREAM/CONSUMER",
		sides + "consumer=ORDERS/a.b":                 "expected STREAM/CONSUMER",
		sides + "consumer=ORDERS/a as=b":              "cannot be renamed",
	} {
		if _, err := ParseShare(row); CodeOf(err) != Invalid || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v, want %q", row, err, want)
		}
	}
}
