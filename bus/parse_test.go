package bus

import (
	"bytes"
	"encoding/binary"
	"strings"
	"testing"
	"time"
	"unicode/utf16"
)

// Text gives the same result for every encoding and line ending that editors use.
func TestTextNormalizesEncodings(t *testing.T) {
	const want = "# Z\u00fcrich \U0001F469\nNODE_1=\"n1\"\n"
	wide := func(order binary.AppendByteOrder, s string) []byte {
		var b []byte
		for _, u := range utf16.Encode([]rune(s)) {
			b = order.AppendUint16(b, u)
		}
		return b
	}
	const windows = "# Z\u00fcrich \U0001F469\r\nNODE_1=\"n1\"\r\n"
	for name, saved := range map[string][]byte{
		"as it is":           []byte(want),
		"Windows":            []byte(windows),
		"old Mac":            []byte(strings.ReplaceAll(want, "\n", "\r")),
		"with a mark":        []byte("\ufeff" + want),
		"Notepad":            []byte("\ufeff" + windows),
		"UTF-16":             wide(binary.LittleEndian, "\ufeff"+windows),
		"UTF-16 BE":          wide(binary.BigEndian, "\ufeff"+windows),
		"UTF-16, no mark":    wide(binary.LittleEndian, windows),
		"UTF-16 BE, no mark": wide(binary.BigEndian, windows),
	} {
		if got := NormalizeText(saved); string(got) != want {
			t.Errorf("%s: %q", name, got)
		}
	}
	for _, same := range []string{"", "x", "Z\xfcrich", "\x00\x00", "a\rb\n"} {
		if got := NormalizeText([]byte(same)); !bytes.Equal(got, []byte(same)) {
			t.Errorf("%q becomes %q", same, got)
		}
	}
}

// Each form of a time that people write means the same moment. Nothing is guessed.
func TestParseTime(t *testing.T) {
	want := time.Date(2027, 1, 5, 18, 0, 0, 0, time.UTC)
	for _, s := range []string{
		"2027-01-05T18:00:00Z", "2027-01-05T18:00Z", "2027-01-05t18:00z", "2027-01-05 18:00Z", "2027-01-05 18:00 UTC", "2027-01-05 18:00:00 UTC",
		"2027-01-05T19:00:00+01:00", "2027-01-05T19:00+01:00", "2027-01-05T19:00:00+0100", " 2027-01-05 19:00:00+01:00 ", "2027-01-05 19:00:00 +0100", "2027-01-05T18:00:00.000Z",
	} {
		if got, err := ParseTime(s); err != nil || !got.Equal(want) {
			t.Errorf("%q is %s, %v", s, got, err)
		}
	}
	for _, s := range []string{"2027-01-05", "20270105"} {
		if got, err := ParseTime(s); err != nil || !got.Equal(want.Add(-18*time.Hour)) {
			t.Errorf("%q is %s, %v", s, got, err)
		}
	}
	for _, s := range []string{
		"", "2027-01-05T18:00", "2027-01-05 18:00:00", "05/01/2027", "05.01.2027", "2027-13-05",
		"2027-02-30", "18:00", "tomorrow", "1767000000",
	} {
		if got, err := ParseTime(s); err == nil {
			t.Errorf("%q is accepted as %s", s, got)
		}
	}
}

func TestParseDuration(t *testing.T) {
	for s, want := range map[string]time.Duration{
		"90m": 90 * time.Minute, "30d": 720 * time.Hour,
		"030d": 720 * time.Hour, "1h30m": 90 * time.Minute, "500ms": time.Second / 2,
	} {
		if got, err := ParseDuration(s); err != nil || got != want {
			t.Errorf("%q is %s, %v", s, got, err)
		}
	}
	for _, s := range []string{"", "0", "0s", "-1h", "d", "0d", "1.5d", "36501d", "5", "1w"} {
		if got, err := ParseDuration(s); err == nil {
			t.Errorf("%q is accepted as %s", s, got)
		}
	}
	for _, s := range []string{"500ms", "1.5s", "0.5s"} {
		if got, err := ParseSeconds(s); err == nil {
			t.Errorf("%q is accepted as %s", s, got)
		}
	}
}
