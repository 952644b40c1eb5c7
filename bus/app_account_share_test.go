package bus

import (
	"fmt"
	"strings"
	"testing"

	"unibus.internal/bus/wire/wildcard"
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

func TestSharesThatConflictAreRefused(t *testing.T) {
	for rows, want := range map[string]string{
		"a b subjects=x.>; a c subjects=x.>; b a subjects=y.>":             "",
		"a c subjects=x.> as=a.x.>; b c subjects=x.> as=b.x.>":             "",
		"a b subjects=x.>; b c service=x.y":                                "",
		"a b service=x as=a.x; b a service=x as=b.x":                       "",
		"a b consumer=S/one; a c consumer=S/two":                           "",
		"a z subjects=x":                                                   "not a declared",
		"a b subjects=x; a b subjects=x":                                   "given twice",
		"a c subjects=x.>; b c subjects=y.* as=x.*":                        "overlaps",
		"a b subjects=x.> as=y.>; a b subjects=x.> as=z.>":                 "b already imports x.> from a as y.>",
		"a b subjects=x; a b subjects=x as=y":                              "b already imports x from a",
		"a b subjects=x.>; a b subjects=x.y as=z":                          "",
		"a b subjects=x; a b service=x as=y":                               "",
		"a b service=x; a b service=x as=y":                                "",
		"a c subjects=x.>; b c service=x.y":                                "overlaps",
		"a b service=x as=y; b c service=y":                                "b would pass on to c",
		"b c subjects=x.y; a b subjects=x.*":                               "b would pass on to c",
		"a b subjects=x; b a subjects=x":                                   "would pass on",
		"a b consumer=S/one; a c consumer=S/one":                           "take each other's messages",
		"a c consumer=S/one; b c consumer=S/one":                           "mixed up",
		"a b consumer=S/one; b c consumer=S/one":                           "mixed up",
		"b a service=x; b c service=x as=b.x; c b service=x as=c.x":        "an import cycle",
		"b a service=x as=b.x; b c service=x as=b.x; c b service=x as=c.x": "",
	} {
		var shares []AppShare
		for row := range strings.SplitSeq(rows, "; ") {
			s, err := ParseShare("from=" + strings.Replace(row, " ", " to=", 1))
			if err != nil {
				t.Fatal(err)
			}
			shares = append(shares, s)
		}
		err := ValidateShares(shares, []AppAccount{"a", "b", "c"})
		if (err == nil) != (want == "") || !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: %v, want %q", rows, err, want)
		}
	}
}

func TestSharesAreBounded(t *testing.T) {
	var shares []AppShare
	for n := range MaxShares + 1 {
		shares = append(shares, AppShare{From: "a", To: "b", Kind: ShareSubjects, Subject: fmt.Sprint("s", n)})
	}
	accounts := []AppAccount{"a", "b"}
	if most, more := ValidateShares(shares[1:], accounts), ValidateShares(shares, accounts); most != nil || more == nil {
		t.Errorf("at the limit: %v; above it: %v", most, more)
	}
}

// What is accepted can be written back, needs no quoting, and reaches nothing that is reserved.
func FuzzParseShare(f *testing.F) {
	f.Add("from=shop to=stats subjects=orders.*.> as=shop.*.>")
	f.Add("from=shop to=stats consumer=ORDERS/to-stats")
	f.Fuzz(func(t *testing.T, row string) {
		s, err := ParseShare(row)
		if err != nil {
			return
		}
		if again, err := ParseShare(s.String()); again != s || err != nil || strings.ContainsAny(s.String(), "\"'`\\$#;{}\n") {
			t.Fatalf("%q is written as %q: %v", row, s, err)
		}
		for _, reserved := range []string{"$JS.>", "$KV.>", "$O.>", "$SYS.>", "_INBOX.>", ShareReplies} {
			if s.Kind != ShareConsumer && (wildcard.Overlaps(reserved, s.Subject) || wildcard.Overlaps(reserved, s.ImportedAs())) {
				t.Fatalf("%q reaches %s", row, reserved)
			}
		}
	})
}

// Beside a shared service, only overlapping subjects of its exporter for a third account are an indirect share. All stay valid.
func TestIndirectShares(t *testing.T) {
	service := AppShare{From: "shop", To: "stats", Kind: ShareService, Subject: "quotes.*.get", As: "shop.*"}
	for row, want := range map[string]string{
		"from=shop to=partner subjects=quotes.eu.> as=q.>": "[account partner can read the requests that account stats sends to shop " +
			"on quotes.eu.get, because shop shares the subjects quotes.eu.> with partner]",
		"from=shop to=partner subjects=quotes.*.new":       "[]",
		"from=shop to=partner subjects=shop.> as=quotes.>": "[]",
		"from=shop to=partner service=quotes.>":            "[]",
		"from=shop to=stats subjects=quotes.>":             "[]",
		"from=stats to=partner subjects=quotes.>":          "[]",
		"from=partner to=shop subjects=quotes.>":           "[]",
		"from=shop to=partner consumer=QUOTES/a":           "[]",
	} {
		other, err := ParseShare(row)
		if err != nil {
			t.Fatal(err)
		}
		for _, shares := range [][]AppShare{{service, other}, {other, service}} {
			err := ValidateShares(shares, []AppAccount{"shop", "stats", "partner"})
			if got := fmt.Sprint(IndirectShares(shares)); got != want || err != nil {
				t.Errorf("%s: %s, %v", row, got, err)
			}
		}
	}
}
