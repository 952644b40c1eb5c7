package shareset

import (
	"fmt"
	"strings"
	"testing"

	"unibus.internal/bus"
)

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
		var shares []bus.AppShare
		for row := range strings.SplitSeq(rows, "; ") {
			s, err := bus.ParseShare("from=" + strings.Replace(row, " ", " to=", 1))
			if err != nil {
				t.Fatal(err)
			}
			shares = append(shares, s)
		}
		err := ValidateShares(shares, []bus.AppAccount{"a", "b", "c"})
		if (err == nil) != (want == "") || !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: %v, want %q", rows, err, want)
		}
	}
}

func TestSharesAreBounded(t *testing.T) {
	var shares []bus.AppShare
	for n := range MaxShares + 1 {
		shares = append(shares, bus.AppShare{From: "a", To: "b", Kind: bus.ShareSubjects, Subject: fmt.Sprint("s", n)})
	}
	accounts := []bus.AppAccount{"a", "b"}
	if most, more := ValidateShares(shares[1:], accounts), ValidateShares(shares, accounts); most != nil || more == nil {
		t.Errorf("at the limit: %v; above it: %v", most, more)
	}
}

// Beside a shared service, only overlapping subjects that its exporter or importer shares with a third account are an
// indirect share. All stay valid.
func TestIndirectShares(t *testing.T) {
	service := bus.AppShare{From: "shop", To: "stats", Kind: bus.ShareService, Subject: "quotes.*.get", As: "shop.*"}
	for row, want := range map[string]string{
		"from=shop to=partner subjects=quotes.eu.> as=q.>": "[account partner can read the requests that account stats sends to shop " +
			"on quotes.eu.get, because shop shares the subjects quotes.eu.> with partner]",
		"from=stats to=partner subjects=shop.>": "[account partner can read the requests that account stats sends to shop " +
			"on shop.*, because stats shares the subjects shop.> with partner]",
		"from=stats to=shop subjects=shop.>":               "[]",
		"from=shop to=partner subjects=quotes.*.new":       "[]",
		"from=shop to=partner subjects=shop.> as=quotes.>": "[]",
		"from=shop to=partner service=quotes.>":            "[]",
		"from=shop to=stats subjects=quotes.>":             "[]",
		"from=stats to=partner subjects=quotes.>":          "[]",
		"from=partner to=shop subjects=quotes.>":           "[]",
		"from=shop to=partner consumer=QUOTES/a":           "[]",
	} {
		other, err := bus.ParseShare(row)
		if err != nil {
			t.Fatal(err)
		}
		for _, shares := range [][]bus.AppShare{{service, other}, {other, service}} {
			err := ValidateShares(shares, []bus.AppAccount{"shop", "stats", "partner"})
			if got := fmt.Sprint(IndirectShares(shares)); got != want || err != nil {
				t.Errorf("%s: %s, %v", row, got, err)
			}
		}
	}
}
