package accessplan

import (
	"encoding/binary"
	"regexp"
	"strings"
	"testing"
	"unicode/utf16"
)

// savedFile differs from stateWithFleet in every section.
const savedFile = `version: 3
users:
  ann:
    role: admin
  bob:
    expires: 2027-07-01T06:00Z
  zoe:
    expires_after: 30d
rooms:
  jobs:
    description: Büro
    durable: true
    members:
      ann: owner
      bob:
        role: writer
        publish: [status.>]
      zoe: reader, subscribe cmd.>
    queues:
      mail:
        topics:
          - mail.>
        max_deliver: 10
invites:
  - handles: db-*
    uses: 40
    rooms:
      jobs: writer, publish status.{handle}.>
accounts:
  shop:
    users:
      bob: subscribe-only
tests:
  - zoe: cannot publish jobs
`

func encodeUTF16(order binary.AppendByteOrder, text string) string {
	var b []byte
	for _, unit := range utf16.Encode([]rune(text)) {
		b = order.AppendUint16(b, unit)
	}
	return string(b)
}

// A file as editors and Windows save it gives the same plan, or a message that names the cause.
func TestFileAsPeopleSaveIt(t *testing.T) {
	s := stateWithFleet(t)
	want := planReport(savedFile, s, Options{})
	if !strings.Contains(want, "+create the reusable invite for db-*") {
		t.Fatal(want)
	}
	replace := func(old, now string) string { return strings.ReplaceAll(savedFile, old, now) }
	indentation := regexp.MustCompile(`(?m)^ +`)
	crlf := replace("\n", "\r\n")
	for name, c := range map[string]struct{ text, cause string }{
		"CRLF":                 {text: crlf},
		"CR":                   {text: replace("\n", "\r")},
		"mixed line ends":      {text: strings.Replace(savedFile, "\n", "\r\n", 9)},
		"BOM":                  {text: "\ufeff" + crlf},
		"PowerShell's >":       {text: encodeUTF16(binary.LittleEndian, "\ufeff"+crlf)},
		"UTF-16 BE":            {text: encodeUTF16(binary.BigEndian, "\ufeff"+savedFile)},
		"no last line end":     {text: strings.TrimSpace(savedFile)},
		"trailing spaces":      {text: replace("\n", "  \n")},
		"blank lines":          {text: replace("\n", "\n\n")},
		"comments":             {text: "# yaml-language-server: $schema=access.schema.json\n" + replace("\n", " # checked\n")},
		"document markers":     {text: "---\n" + savedFile + "...\n"},
		"all indented":         {text: "  " + replace("\n", "\n  ")},
		"quoted values":        {text: strings.NewReplacer("db-*", `"db-*"`, ": 10", `: "10"`, "owner", "'owner'").Replace(savedFile)},
		"yes":                  {text: replace("true", "yes")},
		"tabs":                 {indentation.ReplaceAllString(savedFile, "\t"), "tab"},
		"no-break spaces":      {replace("  zoe:", "\u00a0\u00a0zoe:"), "no-break space"},
		"Windows-1252":         {replace("ü", "\xfc"), "UTF-8"},
		"curly quotes":         {replace("db-*", "“db-*”"), "a.yaml:25: "},
		"a quoted number":      {replace("40", `"40"`), `a.yaml:26: expected a number without quotes, found the text "40"`},
		"a key twice":          {replace("    uses: 40\n", "    uses: 40\n    uses: 4\n"), `a.yaml:27: mapping key "uses" already defined at line 26`},
		"invites as a mapping": {replace("  - handles: db-*\n", "  db-*:\n"), "a.yaml:25: expected a list, found a mapping"},
		"two files in one":     {savedFile + "---\n" + savedFile, "more than one document"},
		"a merge conflict":     {replace("invites:", "<<<<<<< HEAD\ninvites:"), "a.yaml:"},
	} {
		got := planReport(c.text, s, Options{})
		isExplained := strings.HasPrefix(got, "nothing was changed: a.yaml") && strings.Contains(got, c.cause)
		if (c.cause == "" && got != want) || (c.cause != "" && !isExplained) {
			t.Errorf("%s:\n%s", name, got)
		}
	}
}
