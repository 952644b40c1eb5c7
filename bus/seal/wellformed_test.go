package seal

import (
	"strings"
	"testing"
)

// Text and common binary formats are not taken for encrypted data, however they begin.
func TestClearTextIsNotWellFormed(t *testing.T) {
	padding := strings.Repeat("x", 300)
	for start, want := range map[string]bool{
		"\x01\x00\x00\x00\x00\x00\x00\x00\x01":  true,
		"\x01\x00\x00\x00\x00\x00\x01\x00\x00":  true,
		"\x01\x00\x00\x00\x00\x00\x00\x00\x00":  false, // no room has epoch 0
		"\x01 a control character":              false,
		"\n\ta text that looks like version 10": false,
		"\x1b[31ma coloured log":                false,
		`{"text":"hi"}`:                         false,
	} {
		data := []byte(start + padding)
		if message, file := IsMessage(data), IsFile(data, int64(len(data))); message != want || file != want {
			t.Errorf("%q: message %t, file %t, want %t", start, message, file, want)
		}
	}
	for _, short := range []string{"", "\x01", "\x01\x00\x00\x00\x00\x00\x00\x00\x01secret"} {
		if IsMessage([]byte(short)) || IsFile([]byte(short), int64(len(short))) {
			t.Errorf("%q is accepted", short)
		}
	}
}
