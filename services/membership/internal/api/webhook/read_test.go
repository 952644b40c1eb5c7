package webhook

import (
	"net/url"
	"strings"
	"testing"
	"time"
)

// Unknown parameters of /read are ignored with a warning, which has no digit: scripts take all
// digits of the last line as the cursor.
func TestReadQuery(t *testing.T) {
	at := time.Date(2027, 1, 31, 12, 0, 0, 5, time.UTC)
	for raw, want := range map[string]readQuery{
		"":         {},
		"from=0":   {},
		"from=1":   {hasCursor: true},
		"from=new": {newest: true},
		"from=43&at=2027-01-31T12:00:00.000000005Z":      {after: 42, hasCursor: true, at: at, includeTime: true},
		"from=43&at=2027-01-31T13:00:00.000000005+01:00": {after: 42, hasCursor: true, at: at, includeTime: true},
		"from=new&at=":       {newest: true, includeTime: true},
		"from=43&at=noon":    {after: 42, hasCursor: true, warning: "ignored: at"},
		"since=3&v2%0A=1":    {warning: "ignored: since, v??", warnInBody: true},
		"from=43&_=17000000": {after: 42, hasCursor: true, warning: "ignored: _"},
	} {
		query, _ := url.ParseQuery(raw)
		got, err := parseReadQuery(query)
		if strings.ContainsAny(got.warning, "0123456789") {
			t.Errorf("%s: the warning has a digit: %s", raw, got.warning)
		}
		got.warning, _, _ = strings.Cut(got.warning, ".")
		got.at, want.wait = got.at.UTC(), 30*time.Second
		if err != nil || got != want {
			t.Errorf("%s: %+v, %v, want %+v", raw, got, err, want)
		}
	}
}
