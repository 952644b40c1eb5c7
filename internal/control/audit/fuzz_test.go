package audit

import (
	"encoding/json"
	"strings"
	"testing"
	"time"
	"unicode"
	"unicode/utf8"

	"unibus.internal/bus"
)

// FuzzCursor: each position has exactly one valid cursor, and a server can start
// reading there.
func FuzzCursor(f *testing.F) {
	for _, s := range []string{
		"", "1.0", "91.200", "0.1", "+1.0", "01.0", "1.", ".1", "1.0.0", "1.-1",
		"9223372036854775807.32767", "9223372036854775808.0", "1.32768", "１.0", "1.0\n",
	} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, s string) {
		c, err := parseCursor(s)
		if err != nil {
			if bus.CodeOf(err) != bus.Invalid || c != (cursor{}) {
				t.Errorf("%q: %+v, %v", s, c, err)
			}
			return
		}
		if s != "" && (c.String() != s || c.Seq == 0 || c.Index < 0) {
			t.Errorf("%q reads as %+v", s, c)
		}
		q := query{cursor: c}
		start := q.consumerConfig()
		if _, err := json.Marshal(start); err != nil || (start.OptStartSeq != c.Seq) {
			t.Errorf("%q starts at %+v: %v", s, start, err)
		}
	})
}

// FuzzSanitizeEntry: the stored form of any untrusted text is short and printable, and the entry can be decoded again.
func FuzzSanitizeEntry(f *testing.F) {
	f.Add("alice", "user.add", "why", int64(1_700_000_000))
	f.Add("\x1b[2J\n", "\xff\xfe", strings.Repeat("é", 300), int64(-1))
	f.Add("\u202e\u2028\u0085", "�", "<&>\u2066", int64(253402300800))
	f.Fuzz(func(t *testing.T, user, action, detail string, at int64) {
		now := time.Date(2026, 11, 25, 12, 0, 0, 0, time.UTC)
		e := bus.AuditEntry{Kind: bus.AuditDenial, User: user, Action: action, Detail: detail, At: time.Unix(at%(1<<40), 0)}
		got := sanitizeEntry(e, now)
		if again := sanitizeEntry(got, now); again != got {
			t.Errorf("%+v, cleaned again %+v", got, again)
		}
		for _, s := range []string{got.User, got.Action, got.Detail} {
			if len(s) > maxTextSize || !utf8.ValidString(s) || strings.ContainsFunc(s, unicode.IsControl) ||
				strings.ContainsAny(s, "\u2028\u202e") {
				t.Errorf("kept %q", s)
			}
		}
		raw, err := json.Marshal(got)
		if err != nil {
			t.Fatal(err)
		}
		var back bus.AuditEntry
		if err := json.Unmarshal(raw, &back); err != nil || back != got {
			t.Errorf("%+v, read again %+v: %v", got, back, err)
		}
	})
}
