package bus_test

import (
	"regexp"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
)

// File names in any script are accepted, and normalized to the same name on every system.
func TestBlobNames(t *testing.T) {
	pattern := regexp.MustCompile(protocol.BlobNamePattern)
	for name, old := range map[string]bool{
		"a": true, "_": true, "runbook.pdf": true, "a b": true, "A+b=c@d,e~f-g": true, "0": true, strings.Repeat("x", 128): true, "a..b": true,
		"CON": true, "nul.txt": true, // only Windows cannot keep them, and browsers there save them under another name
		"Bericht (2).txt": false, "Störung.txt": false, "Screenshot 2026-12-24 at 9.41.00\u202fAM.png": false, "障害\u3000報告.pdf": false, "😀 [1] & 100%.md": false,
		".env": false, "a.": false, "~$Plan.docx": false, "#notes#": false, "a:b?*<>|\"'": false, strings.Repeat("x", 255): false,
	} {
		got, err := bus.ParseBlobName(name)
		if err != nil || string(got) != name || !pattern.MatchString(name) || got.IsLegacyName() != old {
			t.Errorf("%q becomes %q, %v; the pattern %t, the old rule %t", name, got, err, pattern.MatchString(name),
				got.IsLegacyName())
		}
	}
	if got, err := bus.ParseBlobName("Sto\u0308rung.txt"); got != "St\u00f6rung.txt" || err != nil {
		t.Errorf("a Mac's umlaut: %q, %v", got, err)
	}
	for name, why := range map[string]string{
		"": "it is empty", ".": "it is empty", "..": "it is empty",
		"a ": "begins or ends with a space; a would do", "\u00a0a": "begins or ends with a space; a would do", "-rf": "begins with a dash, like a command-line option; rf would do",
		"a/b": "it contains /, which is a path separator; a-b would do", `a\b`: `it contains \, which`,
		"a\x00": "character 2 is the control character U+0000; a- would do", "a\n": "character 2 is a line break", "fdp\u202eexe": "character 4 is U+202E, which is invisible; fdp-exe would do",
		"St\xf6rung": "character 3 is the byte 0xf6, which is not UTF-8; St-rung would do", strings.Repeat("x", 256): "at most 255 bytes, and this one has 256",
	} {
		if _, err := bus.ParseBlobName(name); bus.CodeOf(err) != bus.Invalid || !strings.Contains(err.Error(), why) {
			t.Errorf("%q: %v, want %s", name, err, why)
		}
	}
}
