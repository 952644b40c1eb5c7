package accesscmd

import (
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdtest"
	"unibus.internal/internal/account/connreport"
)

func fixtureDiagnosis() (bus.UserDetail, bus.UserDiagnosis) {
	u := bus.UserDetail{UserInfo: cmdtest.User("billing", bus.Member, bus.Active)}
	u.Machine = true
	event := func(kind bus.ConnectionEventKind, reason string) bus.ConnectionEvent {
		e := bus.ConnectionEvent{
			Kind: kind, Handle: "billing", Account: "shop", Token: "5f2c9a1b7d3e8c40", Reason: reason, Count: 12,
			Last: *cmdtest.Time(-5 * time.Second), Node: "n2", Address: "192.0.2.7", Client: "job\x1b[2J\nStatus: forged",
		}
		e.Explanation = connreport.Explain(e)
		return e
	}
	return u, bus.UserDiagnosis{
		User:        u.UserInfo,
		Tokens:      []bus.LoginTokenInfo{{ID: "5f2c9a1b7d3e8c40", Account: "shop", Ended: bus.TokenRevoked}},
		Refusals:    []bus.ConnectionEvent{event(bus.Refusal, "token_ended")},
		Disconnects: []bus.ConnectionEvent{event(bus.Disconnect, "token_ended"), event(bus.Disconnect, "slow_consumer")},
	}
}

// The diagnosis fits into 80 columns, gives each advice once, and shows a client's name as text.
func TestDiagnosisAtTerminal(t *testing.T) {
	a, screen := cmdtest.NewTerminalApp()
	u, d := fixtureDiagnosis()
	d.Violations = []bus.ConnectionEvent{{Kind: bus.Violation, Subject: "prices.\x1b[2J", Summary: "the client may not publish to a subject"}}
	d.ViolationCoverage = &bus.ViolationCoverage{Missing: []string{"n3"}}
	if err := printDiagnosedUser(a, u, d); err != nil {
		t.Fatal(err)
	}
	cmdtest.CheckWidth(t, "user show", screen.String())
	text := strings.Join(strings.Fields(screen.String()), " ")
	for words, want := range map[string]int{
		"Token: 5f2c9a1b7d3e8c40 for shop, ended (revoked)": 1, "Connection: none": 1,
		"Refused: the login token has ended; 12 times, last 5s ago": 1, "Disconnected: slow consumer": 1,
		"unibusctl token create --user billing --account shop": 1, "\x1b": 0,
		`Denied: the client may not publish to a subject: "prices.\x1b[2J"`: 1, "Denied: unknown on n3": 1,
	} {
		if got := strings.Count(text, words); got != want {
			t.Errorf("%q occurs %d times, want %d:\n%s", words, got, want, screen)
		}
	}
	if strings.Contains(screen.String(), "\nStatus: forged") {
		t.Errorf("a client has added a line:\n%s", screen)
	}
}

// A pipe gets the same output as from earlier releases, and the problems go to stderr.
func TestDiagnosisInPipe(t *testing.T) {
	u, d := fixtureDiagnosis()
	before, want, _ := cmdtest.NewApp()
	a, got, stderr := cmdtest.NewApp()
	before.Clock = func() time.Time { return cmdtest.Now }
	a.Clock = before.Now
	if printUser(before, u, nil) != nil || printDiagnosedUser(a, u, d) != nil || got.String() != want.String() {
		t.Errorf("stdout is\n%s\nwant\n%s", got, want)
	}
	if text := stderr.String(); !strings.Contains(text, "Refused: the login token has ended") || strings.Contains(text, "\x1b") {
		t.Errorf("stderr is %q", text)
	}
}

func TestUnknownRevisionIsNotPrinted(t *testing.T) {
	u, d := fixtureDiagnosis()
	for _, revision := range []uint64{0, 7} {
		u.Revision = revision
		a, stdout, _ := cmdtest.NewApp()
		a.Clock = func() time.Time { return cmdtest.Now }
		if err := printDiagnosedUser(a, u, d); err != nil || strings.Contains(stdout.String(), "revision") != (revision != 0) {
			t.Errorf("revision %d: %v\n%s", revision, err, stdout)
		}
	}
}
