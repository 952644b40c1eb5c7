package bus_test

import (
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/bus/wire/wildcard"
)

// What is accepted can be written back, needs no quoting, and reaches nothing that is reserved.
func FuzzParseShare(f *testing.F) {
	f.Add("from=shop to=stats subjects=orders.*.> as=shop.*.>")
	f.Add("from=shop to=stats consumer=ORDERS/to-stats")
	f.Fuzz(func(t *testing.T, row string) {
		s, err := bus.ParseShare(row)
		if err != nil {
			return
		}
		if again, err := bus.ParseShare(s.String()); again != s || err != nil || strings.ContainsAny(s.String(), "\"'`\\$#;{}\n") {
			t.Fatalf("%q is written as %q: %v", row, s, err)
		}
		for _, reserved := range []string{"$JS.>", "$KV.>", "$O.>", "$SYS.>", "_INBOX.>", protocol.ShareReplies} {
			if s.Kind != bus.ShareConsumer && (wildcard.Overlaps(reserved, s.Subject) || wildcard.Overlaps(reserved, s.ImportedAs())) {
				t.Fatalf("%q reaches %s", row, reserved)
			}
		}
	})
}
