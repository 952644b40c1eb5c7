package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/pem"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/urfave/cli/v2"

	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdtest"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/join"
)

func testApp() (a *cmdutil.App, out, errw *bytes.Buffer) {
	a, out, errw = cmdtest.NewApp()
	a.Syntax = commandSyntax()
	return a, out, errw
}

// The help of every command has a usage line and an example, and the parser accepts
// the example.
func TestHelpOfEveryCommand(t *testing.T) {
	if testing.Short() {
		t.Skip("exhaustive")
	}

	a, out, _ := testApp()
	var walk func(path []string, c *cli.Command)
	walk = func(path []string, c *cli.Command) {
		name := strings.Join(path, " ")
		out.Reset()
		if code := runCommandLine(context.Background(), a, append(slices.Clone(path), "--help")); code != clierr.ExitDone {
			t.Errorf("%s --help exits %d", name, code)
		}
		if c.Usage == "" || !strings.Contains(strings.Join(strings.Fields(out.String()), " "), c.Usage) {
			t.Errorf("%s: no usage in its help", name)
		}
		if len(c.Subcommands) == 0 && !strings.Contains(c.Description, dialog.Program+" ") {
			t.Errorf("%s: no example in its help", name)
		}
		for line := range strings.Lines(strings.ReplaceAll(c.Description, "\\\n", "")) {
			if !strings.HasPrefix(line, "  ") {
				continue
			}
			for _, example := range commandsIn(line) {
				if why := parseErrorFor(example, false); why != "" {
					t.Errorf("%s: %s: %s", name, strings.TrimSpace(line), why)
				}
			}
		}
		for _, s := range c.Subcommands {
			walk(append(slices.Clone(path), s.Name), s)
		}
	}
	walk(nil, rootCommand(a))
}

// Command names, flag names and other words that are special to a parser are passed on unchanged as positional
// arguments. The race detector makes this forty times slower, so there each command gets the parser's own words and a
// tenth of the names; make check tries all.
func TestCommandNamesAreValidArguments(t *testing.T) {
	if testing.Short() {
		t.Skip("exhaustive")
	}

	a, _, errw := testApp()
	words := []string{
		"help", "h", "version", "v", "completion", "true", "false", "null", "-", "", " ", "0100", "--",
		"--help", "-h", "--version", "--generate-shell-completion", "--init-completion",
	}
	special := slices.Clone(words)
	var leaves [][]string
	var walk func(path []string, c *cli.Command)
	walk = func(path []string, c *cli.Command) {
		if len(path) > 0 {
			words = append(words, c.Name)
		}
		for _, f := range c.Flags {
			for _, name := range f.Names() {
				words = append(words, name, "--"+name)
			}
		}
		if len(c.Subcommands) == 0 && c.ArgsUsage != "" {
			leaves = append(leaves, path)
		}
		for _, s := range c.Subcommands {
			walk(append(slices.Clone(path), s.Name), s)
		}
	}
	walk(nil, rootCommand(a))
	slices.Sort(words)
	words = slices.Compact(words)
	for i, path := range leaves {
		root, got := rootCommand(a), []string(nil)
		at := root
		for _, name := range path {
			at = at.Command(name)
		}
		for _, f := range at.Flags {
			makeOptional(f)
		}
		at.Action = func(c *cli.Context) error {
			got = c.Args().Slice()
			return nil
		}
		for j, word := range words {
			if (i+j)%10 != 0 && !slices.Contains(special, word) && os.Getenv("UNIBUS_FULL") == "" {
				continue
			}
			got = nil
			want := slices.Repeat([]string{word}, len(strings.Fields(at.ArgsUsage)))
			line := slices.Concat(path, want)
			if strings.HasPrefix(word, "-") && word != "-" {
				line = slices.Concat(path, []string{"--"}, want)
			}
			err := a.Run(t.Context(), root, line, nil)
			mayBeRejected := strings.TrimSpace(word) == "" && strings.Contains(at.ArgsUsage, "[") // a blank optional argument
			if mayBeRejected && clierr.ExitCode(err) == clierr.ExitUsage && got == nil {
				continue
			}
			if err != nil || !slices.Equal(got, want) {
				t.Fatalf("%q: the command gets %q, %v %s", line, got, err, errw)
			}
		}
	}
	if len(leaves) < 40 || len(words) < 200 {
		t.Errorf("only %d commands and %d words were tried", len(leaves), len(words))
	}
}

// Every flag that names an input file accepts "-" for stdin.
func TestEveryFileToReadMayBeStdin(t *testing.T) {
	if testing.Short() {
		t.Skip("exhaustive")
	}

	tried := 0
	var walk func(path []string, c *cli.Command)
	walk = func(path []string, c *cli.Command) {
		for _, f := range c.Flags {
			s, ok := f.(*cli.StringFlag)
			if !ok || !s.TakesFile || slices.Contains([]string{"out", "dir", "nats-server", "save", "state", "trust"}, s.Name) {
				continue
			}
			tried++
			a, _, _ := testApp()
			a.In = strings.NewReader("what is piped")
			root, line := rootCommand(a), slices.Clone(path)
			at := root
			for _, name := range path {
				at = at.Command(name)
			}
			for len(at.Subcommands) > 0 { // a global flag
				at = at.Subcommands[0]
				line = append(line, at.Name)
			}
			for _, other := range at.Flags {
				makeOptional(other)
			}
			at.Action = func(c *cli.Context) error {
				got, err := os.ReadFile(c.String(s.Name))
				if err == nil && string(got) != "what is piped" {
					t.Errorf("%s --%s: %q", strings.Join(path, " "), s.Name, got)
				}
				return err
			}
			if err := a.Run(t.Context(), root, append(line, "--"+s.Name, "-"), nil); err != nil {
				t.Errorf("%s --%s -: %v", strings.Join(path, " "), s.Name, err)
			}
		}
		for _, s := range c.Subcommands {
			walk(append(slices.Clone(path), s.Name), s)
		}
	}
	a, _, _ := testApp()
	walk(nil, rootCommand(a))
	if tried < 20 {
		t.Errorf("only %d flags were tried", tried)
	}
}

// makeOptional makes a flag optional.
func makeOptional(f cli.Flag) {
	if v := reflect.ValueOf(f).Elem().FieldByName("Required"); v.IsValid() {
		v.SetBool(false)
	}
}

func TestInterruptedExits130(t *testing.T) {
	a, _, errw := testApp()
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	if code := runCommandLine(ctx, a, []string{"identity", "convert", "no-key"}); code != clierr.ExitInterrupted {
		t.Errorf("exit %d, want %d; %s", code, clierr.ExitInterrupted, errw)
	}
}

// Two clusters give the same user name two NATS contexts. Two URLs of one cluster give
// it one.
func TestContextsOfClustersAreKeptApart(t *testing.T) {
	a, _, _ := testApp()
	home := t.TempDir()
	a.Env = func(name string) string { return map[string]string{"XDG_CONFIG_HOME": home}[name] }
	for i, c := range []struct{ url, name string }{
		{"tls://n1.one:4250,tls://n2.one:4250", "unibus-alice"},
		{"tls://n2.one:4250", "unibus-alice"},
		{"tls://n1.two:4250", "unibus-alice-n1-two-4250"},
		{"tls://n2.one:4250,tls://n3.one:4250", "unibus-alice"},
	} {
		if name, _, err := (join.NATSContext{URL: c.url, NKey: "a.nk", CA: "ca.crt"}).Write(&a.Console, "alice", "",
			false); err != nil || name != c.name {
			t.Errorf("%d: context %s, want %s (%v)", i, name, c.name, err)
		}
	}
}

// The completion of a name in the shell returns quickly, even if the cluster hangs.
func TestCompletionDoesNotWait(t *testing.T) {
	asked := make(chan struct{}, 64)
	hangs := httptest.NewTLSServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		asked <- struct{}{}
		<-r.Context().Done()
	}))
	defer hangs.Close()
	dir := t.TempDir()
	ca, seed := filepath.Join(dir, "ca.crt"), filepath.Join(dir, "me.nk")
	if err := os.WriteFile(ca, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: hangs.Certificate().Raw}), 0o600); err != nil {
		t.Fatal(err)
	}
	a, out, errw := testApp()
	a.Rand, a.Clock = rand.Reader, time.Now
	if code := runCommandLine(t.Context(), a, []string{"identity", "new", "--out", seed}); code != clierr.ExitDone {
		t.Fatalf("identity new: exit %d: %s", code, errw)
	}
	out.Reset()
	began := time.Now()
	code := runCommandLine(t.Context(), a,
		[]string{"--api-url", hangs.URL, "--ca", ca, "--identity", seed, "room", "add", "", "--generate-bash-completion"})
	took := time.Since(began)
	isLate := took >= dialog.ReadTimeout
	if os.Getenv("UNIBUS_TIMED") != "" { // on a slow machine it may give up during the handshake
		isLate = len(asked) == 0 || took > 3*completionTimeout
	}
	if code != clierr.ExitDone || out.Len() > 0 || isLate {
		t.Errorf("exit %d after %s and %d requests: %s", code, took, len(asked), out)
	}
}
