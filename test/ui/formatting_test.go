package ui

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/test/browser"
)

// checkFormatting checks that a conversation marks mentions of its reader, renders inline code as text,
// labels the pager's messages without their topics, and shows a file uploaded from a terminal.
func (u *uiSuite) checkFormatting(t *testing.T) {
	u.AddRoom("format", u.alice, bus.RoomOptions{Durable: true})
	u.Join("format", u.bob, bus.Writer)
	room := u.OpenRoom(t, u.bob, "format")
	for _, m := range [][2]string{
		{"text", "@Alice, run `<b>rm</b> alice` on alice-2, without malice. Thanks, alice. One ` stays"},
		{"call.13.1.call", "called carol"},
		{"ack.1", "I have it"},
	} {
		if _, err := room.Publish(t.Context(), m[0], []byte(m[1])); err != nil {
			t.Fatal(err)
		}
	}
	path := filepath.Join(t.TempDir(), "report.txt")
	if err := os.WriteFile(path, []byte("a report"), 0o600); err != nil {
		t.Fatal(err)
	}
	if r := u.CLIEnvironment(map[string]string{"UNIBUS_IDENTITY": u.bob.SeedFile(t)}, nil, "room", "put", "format", path); r.Code != 0 {
		t.Fatalf("%+v", r)
	}
	browser.Navigate(u.alicePage, "rooms/format")
	u.alicePage.WaitForText(30*time.Second, "Paged carol")
	u.alicePage.WaitForText(30*time.Second, "bob uploaded a file")
	for selector, want := range map[string]string{
		".brand":                "unibus",
		"#said .mention":        "@Alice|alice",
		"#said code.inline":     "<b>rm</b> alice",
		"#said .system":         "Escalation step 1|Acknowledged See the alert",
		"#said .topic":          "",
		"#said .file bdi":       "report.txt",
		"#said p:has(.mention)": "@Alice, run <b>rm</b> alice on alice-2, without malice. Thanks, alice. One ` stays",
	} {
		got := u.alicePage.Eval(fmt.Sprintf(`[...document.querySelectorAll(%q)].map(e => e.textContent).join("|")`, selector))
		if got != want {
			t.Errorf("%s shows %q, want %q", selector, got, want)
		}
	}
	u.screenshot(u.alicePage, "formatting", 600)
	browser.Navigate(u.alicePage, "rooms/oncall")
}
