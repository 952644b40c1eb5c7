package term

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/dialog"
)

func testTree() *cli.Command {
	return &cli.Command{
		Name: dialog.Program, Flags: []cli.Flag{
			&cli.BoolFlag{Name: "json", Aliases: []string{"j"}}, &cli.BoolFlag{Name: "yes", Aliases: []string{"y"}},
			&cli.StringFlag{Name: "timeout"},
		},
		Subcommands: []*cli.Command{{
			Name: "user",
			Subcommands: []*cli.Command{
				{Name: "revoke", ArgsUsage: "USER"},
				{Name: "add", Flags: []cli.Flag{
					&cli.StringFlag{Name: "handle", Required: true},
					&cli.StringSliceFlag{Name: "room"},
					&cli.IntFlag{Name: "quota"},
				}},
			},
		}},
	}
}

func TestArgumentOrder(t *testing.T) {
	const revoke = "unibusctl --yes user revoke -- alice"
	for line, want := range map[string]string{
		"user revoke alice --yes":               revoke,
		"user revoke --yes alice":               revoke,
		"user -y revoke alice":                  revoke,
		"--yes user revoke alice":               revoke,
		"user revoke -- --yes":                  "unibusctl user revoke -- --yes",
		"user revoke -":                         "unibusctl user revoke -- -",
		"user revoke -jy alice":                 "unibusctl --json --yes user revoke -- alice",
		"user revoke help":                      "unibusctl user revoke -- help",
		"user revoke user":                      "unibusctl user revoke -- user",
		"user revoke alice \u2013yes":           revoke, // as a word processor writes --yes
		"user add --handle h \u2014room=a":      "unibusctl user add --handle=h --room=a",
		"user add --handle 007 --quota 0100":    "unibusctl user add --handle=007 --quota=100",
		"user add --handle h --quota 0x10":      "unibusctl user add --handle=h --quota=0x10",
		"user revoke a --timeout 5s":            "unibusctl --timeout=5s user revoke -- a",
		"user add --json --handle=-x":           "unibusctl --json user add --handle=-x",
		"user add --room a --handle h --room b": "unibusctl user add --room=a --handle=h --room=b",
	} {
		l, err := parseLine(testTree(), strings.Fields(line))
		if err != nil {
			t.Errorf("%s: %v", line, err)
			continue
		}
		if got := strings.Join(canonicalArgs(l), " "); got != want {
			t.Errorf("%s\n got %s\nwant %s", line, got, want)
		}
	}
}

func TestInvalidCommandLinesAreUsageErrors(t *testing.T) {
	for line, want := range map[string]string{
		"":                               "unibusctl needs a command: user",
		"user":                           "unibusctl user needs a command: revoke, add",
		"usr":                            `unknown command "usr", did you mean user?`,
		"zebra":                          `unknown command "zebra"`,
		"user revoke alice --yse":        `unknown flag "--yse", did you mean --yes?`,
		"user revoke alice -yes":         `unknown flag "-yes", did you mean --yes?`,
		"user revoke -x":                 `unknown flag "-x"`,
		"user revoke a --yes -y":         "--yes is given twice",
		"user add --handle --json":       "--handle needs a value (one that starts with a dash is written --handle=VALUE)",
		"user add --handle":              "--handle needs a value (one that starts with a dash is written --handle=VALUE)",
		"user add":                       "--handle is missing",
		"user add --handle a --handle b": "--handle is given twice",
		"user add --handle a b":          `unexpected argument "b": unibusctl user add takes flags only`,
		"--handle a user add":            `unknown flag "--handle"`,
	} {
		_, err := parseLine(testTree(), strings.Fields(line))
		var usage *clierr.UsageError
		if !errors.As(err, &usage) || usage.Problem != want {
			t.Errorf("%q: got %v, want %s", line, err, want)
		}
	}
}

// canonicalArgs returns the arguments of a parsed line, with each flag placed after its command.
func canonicalArgs(l *commandLine) []string {
	var words []string
	for i, c := range l.path {
		words = append(append(words, c.Name), l.flags[i]...)
	}
	if len(l.args) > 0 {
		words = append(append(words, "--"), l.args...)
	}
	return words
}

// Reordering the flags of a command line must not change its meaning, and positional arguments must reach the command
// unchanged.
func FuzzParseLine(f *testing.F) {
	for _, s := range []string{"user revoke alice --yes", "user add --handle -x", "-- -y", "user - --", "user revoke help"} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, s string) {
		root := testTree()
		l, err := parseLine(root, strings.Split(s, " "))
		if err != nil || l.help || l.version {
			return
		}
		words := canonicalArgs(l)
		if again, err := parseLine(testTree(), words[1:]); err != nil || !slices.Equal(canonicalArgs(again), words) {
			t.Errorf("%q is not stable: %q, then %q, %v", s, words, canonicalArgs(again), err)
		}
		ran := false
		l.selectedCommand().Action = func(c *cli.Context) error {
			ran = true
			if got := c.Args().Slice(); !slices.Equal(got, l.args) {
				t.Errorf("%q: the command gets %q, not %q", s, got, l.args)
			}
			return nil
		}
		if err := runCommand(t.Context(), new(Console), l, nil); err == nil && !ran {
			t.Errorf("%q succeeds, and its command never ran", s)
		}
	})
}

func TestExitCodes(t *testing.T) {
	for _, tt := range []struct {
		err  error
		want int
	}{
		{nil, 0},
		{errors.New("x"), 1},
		{bus.E(bus.Conflict, "x"), 1},
		{bus.E(bus.Internal, "x"), 1},
		{fmt.Errorf("add: %w", clierr.Usagef("x")), 2},
		{fmt.Errorf("add: %w", bus.E(bus.Unavailable, "x")), 3},
		{fmt.Errorf("add: %w", context.DeadlineExceeded), 3},
		{&diag.CheckResult{Code: 2, Line: "CRITICAL"}, 2},
	} {
		if got := clierr.ExitCode(tt.err); got != tt.want {
			t.Errorf("%v: exit %d, want %d", tt.err, got, tt.want)
		}
	}
}
