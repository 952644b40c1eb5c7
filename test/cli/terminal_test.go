package cli

import (
	"errors"
	"fmt"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// At a real terminal of 80 columns the commands print the screens that the golden files of
// cli/unibusctl pin, and errors name their cause: healthy, and with one and two nodes down.
func TestTerminalOutput(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	script := findScript(t)
	w := team.Start(t, cluster.Options{})
	admin, bob := w.Admin.SeedFile(t), w.RegisterViaAPI(t, "bob", bus.Member).SeedFile(t)

	// shows runs a line at a terminal, and compares its exit code and all that it prints.
	shows := func(identity, line string, code int, pattern string) error {
		screen, got := runAtTerminal(w.Cluster, script, identity, line)
		if got != code || !regexp.MustCompile(`(?s)`+pattern).MatchString(screen) {
			return fmt.Errorf("%s: exit code %d, want %d and %s:\n%s", line, got, code, pattern, screen)
		}
		for row := range strings.SplitSeq(screen, "\n") {
			isToCopy := strings.Contains(row, "https://") || strings.Contains(row, " && unibusctl ")
			if utf8.RuneCountInString(row) > 80 && !isToCopy && screen[0] != '{' { // JSON and lines to copy stay whole
				return errors.New(line + ": too wide: " + row)
			}
		}
		return nil
	}
	for _, c := range []struct {
		identity, line string
		code           int
		pattern        string
	}{
		{admin, "room create log --durable --retention 30d", 0, `^Created durable room log \(confirmed on all 3 nodes\)\.\n$`},
		{admin, "room create vault --encrypted", 0, `^Created encrypted room vault`},
		{admin, "room info log", 0, `Retention: +at most 32 MiB, 30d\n`},
		{admin, "ls", 0, `^ROOM +KIND +MEMBERS\nlog +durable`},
		{admin, "user ls", 0, `^HANDLE +ROLE +STATUS +KEY +AGE\nadmin [^\n]+\nbob [^\n]+\n$`},
		{admin, "user ls -o wide", 0, `U[A-Z2-7]{55}`},
		{admin, "user ls -o json", 0, `^\{\n  "users"`},
		{admin, "invite create cat --room log", 0, `^Created an invite for cat, valid for 1d\.[^\n]*\nunibusctl join \S+ ubi_[^\n]*\n$`},
		{admin, "invite ls", 0, `open +cat +member +in 1d`},
		{admin, "invite create fay --expires 8h", 0, `valid for 8h\.(?s:.*)Their\s+access\s+will\s+be\s+permanent\.`},
		{admin, "invite create gus --expires-after 8h", 0, `valid for 1d\.(?s:.*)Their access will expire 8h after they join\.\n$`},
		{admin, "hook create log backup", 0, `/hooks/ubh_`},
		{admin, "hook ls", 0, `log +backup +backup +never`},
		{admin, "pub log 'deploy begins'", 0, `^Stored message #1 in room log\.\n$`},
		{admin, "history log", 0, `^\S+ #1 admin: deploy begins\n$`},
		{admin, "history vault", 1, `cannot become durable.*unibusctl room move --help\n$`},
		{admin, "room add log bob", 0, `^bob is now writer in room log `},
		{admin, "room add log bob --expires 8h", 1, `bob is a permanent writer(?s:.*)room remove log bob`},
		{admin, "room members log", 0, `^HANDLE +ROLE +STATUS +PRESENCE +AGE\n`},
		{admin, "room forwarders", 0, `^No forwarders\.`},
		{admin, "user add dan " + team.NewPerson(t, "dan").Key().NKey(), 0, `^Added user dan as member, with the key\s`},
		{bob, "room create own", 0, `^Created plain room own`},
		{bob, "room add own admin", 0, `^Invited admin to room own`},
		{admin, "pub own hi", 1, `you are invited to room own.*\nTry: unibusctl room accept own\n$`},
		{admin, "user suspend bob", 0, `^Suspended bob `},
		{bob, "whoami", 1, `^unibusctl: you are suspended\n`},
		{admin, "user resume bob", 0, `^Resumed bob `},
		{bob, "whoami", 0, `^Handle: +bob\n`},
		{admin, "user rm dan --yes", 0, `^Revoked dan `},
	} {
		if err := shows(c.identity, c.line, c.code, c.pattern); err != nil {
			t.Error(err)
		}
	}
	eventually := func(line string, code int, pattern string) {
		t.Helper()
		cluster.WaitFor(t, 2*time.Minute, line, func() error { return shows(admin, line, code, pattern) })
	}
	// The outcome of a change reaches the audit log after the response.
	eventually("audit ls --action user.resume", 0, `^TIME[^\n]+\n[^\n]+ admin +user.resume +ok +bob\n$`)
	eventually("status", 0, `^OK: all 3 nodes are healthy\.\n`)
	eventually("doctor", 0, `(^|\n)OK: all \d+ checks passed on 3 nodes`)

	w.Kill(3)
	eventually("status", 3, `^DEGRADED: n3 is down\..*\nNext: start n3\.`)
	eventually("doctor", 2, `\nFAIL n3 is down.*\nNext: start n3\.`)
	eventually("cluster wait --timeout 3s", 3, `\nTry: start `)

	w.Kill(2)
	eventually("status", 3, `^DOWN: no quorum.*\nNext: start `)
	eventually("pub log hi --timeout 3s", 3, `^unibusctl: no quorum: only 1 of 3 nodes is running`)
}

func findScript(t *testing.T) string {
	t.Helper()
	script, err := exec.LookPath("script")
	if err != nil {
		t.Skip("script (util-linux) is not installed")
	}
	return script
}

// runAtTerminal runs a line of unibusctl at a terminal of 80 columns, which the program script provides.
func runAtTerminal(c *cluster.Cluster, script, identity, line string) (screen string, code int) {
	cmd := c.CLICommand(map[string]string{"UNIBUS_IDENTITY": identity, "UNIBUS_INVENTORY": "", "SHELL": "/bin/sh"})
	cmd.Path, cmd.Args = script, []string{script, "-qec", "stty cols 80; " + bus.Command("%s ", cmd.Path) + line, "/dev/null"}
	out, _ := cmd.Output() // the exit code tells
	return strings.ReplaceAll(string(out), "\r\n", "\n"), cmd.ProcessState.ExitCode()
}
