package bus

import (
	"strings"
	"testing"
	"unicode/utf8"
)

// Text in any script is safe to display.
func TestCharactersAllowsAllScripts(t *testing.T) {
	for name, text := range map[string]string{
		"ASCII":                     "df -h /dev/sda1 42%",
		"French":                    "10\u00a0000\u202ffichiers\u00a0!",
		"Japanese":                  "障害\u3000発生",
		"German, as macOS keeps it": "Sto\u0308rung",
		"Vietnamese, decomposed":    strings.Repeat("e\u0302\u0301", 20),
		"Persian":                   "می\u200cخواهم PDF\u200cها ۱۴۰۲ه\u200d.ش",
		"Arabic, with a verse end":  "الرحيم\u06dd١",
		"Hebrew with points":        "בְּרֵאשִׁ֖ית",
		"Hindi":                     "क्\u200dष श्री",
		"Thai with word breaks":     "สวัสดี\u200bครับ",
		"Mongolian":                 "ᠨᠢᠭ\u180eᠠ",
		"Tibetan":                   "བསྒྲུབས",
		"a joined emoji":            "👩\u200d🔬 👩🏽\u200d💻 ❤\ufe0f\u200d🔥 🙂\u200d↔\ufe0f 🏳\ufe0f\u200d🌈",
		"keycaps and flags":         "1\ufe0f\u20e3 🇩🇪 🏴\U000e0067\U000e0062\U000e0073\U000e0063\U000e0074\U000e007f",
		"an emoji newer than Go":    "\U0001fae9 \U0001facd",
		"icons of a terminal font":  "\ue0b0 \uf8ff",
		"Japanese names":            "葛\U000e0100城",
		"a character that was lost": "\ufffd",
	} {
		if c, n := firstUnprintable(text); n > 0 {
			t.Errorf("%s: character %d of %q is %s", name, n, text, describeChar(c))
		}
	}
}

// Characters that forge, move or hide text are not safe to display.
func TestCharactersFlagsDeceptiveText(t *testing.T) {
	for text, bad := range map[string]string{
		"a\x1b[2Jb": "\x1b", "a\rb": "\r", "a\x00": "\x00", "a\x7f": "\x7f", "a\u009b2J": "\u009b", "a\u0085b": "\u0085",
		"a\u2028b": "\u2028", "a\u2029b": "\u2029", // lines, for a browser
		"pay\u202eexe.fdp": "\u202e", "a\u2066b": "\u2066", "a\u200eb": "\u200e", "\u061c": "\u061c",
		"ad\u200bmin": "\u200b", "ad\u200dmin": "\u200d", "ad\u200cmin": "\u200c", "a\u00adb": "\u00ad", "a\u2060b": "\u2060", "\ufeffa": "\ufeff",
		"می\u200c\u200cخ": "\u200c", "admin\ufe0f": "\ufe0f", "❤\ufe0f\ufe0f": "\ufe0f", "a\u3164b": "\u3164", "a\u034fb": "\u034f",
		"a\U000e0061b":                    "\U000e0061",
		"🏴\U000e0061\U000e0062\U000e007f": "\U000e0061", // text behind a flag
		"a" + strings.Repeat("\u0301", 9): "\u0301",
		"a\xffb":                          "\xff",
		"a\xed\xa0\x80":                   "\xed",
		"\ufffe":                          "\ufffe",
		"a\U000e0fffb":                    "\U000e0fff",
		"\U0001f469\u200d \U0001f52c":     "\u200d",
		"👩\u200d":                         "\u200d",
		"\u06dd\U0001d173":                "\U0001d173",
	} {
		if got, _ := firstUnprintable(text); got != bad {
			t.Errorf("%q: %q is found, not %q", text, got, bad)
		}
	}
}

func FuzzCharacters(f *testing.F) {
	f.Add("a\u200d\u0301\xff🏴\U000e0067")
	f.Fuzz(func(t *testing.T, s string) {
		var all strings.Builder
		for c, ok := range Characters(s) {
			if c == "" || (ok && !utf8.ValidString(c)) {
				t.Fatalf("%q holds %q", s, c)
			}
			all.WriteString(c)
		}
		if all.String() != s {
			t.Fatalf("%q becomes %q", s, all.String())
		}
	})
}

// A description is accepted, or the error names the bad character and its position.
func TestDescriptions(t *testing.T) {
	for _, good := range []string{
		"", "10\u00a0000 fichiers\u00a0! 障害\u3000発生 👩\u200d🔬",
		strings.Repeat("ö", MaxDescription),
	} {
		if got, err := ParseDescription(good); err != nil || got != good {
			t.Errorf("%q: %q, %v", good, got, err)
		}
	}
	for bad, want := range map[string]string{
		"öa\u202eb":                           "character 3 of this one is U+202E, which is invisible",
		"a\r\n":                               "character 2 of this one is a line break",
		"a\tb\u202e":                          "character 2 of this one is a tab",
		"a\u202eb\t":                          "character 2 of this one is U+202E",
		"\x1b":                                "character 1 of this one is the control character U+001B",
		"St\xf6rung":                          "character 3 of this one is the byte 0xf6, which is not UTF-8",
		strings.Repeat("ö", MaxDescription+1): "at most 200 characters, and this one has 201",
	} {
		if _, err := ParseDescription(bad); CodeOf(err) != Invalid || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v", bad, err)
		}
	}
}
