package main

import (
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
)

// inventoryUse says how a command comes by its inventory.
type inventoryUse int

const (
	findsIt        inventoryUse = iota // by flag, variable, directory or profile
	takesNamed                         // only by flag or variable; otherwise it follows the profile
	takesFlag                          // only by its flag
	makesDirectory                     // never by the profile
	onlyReadsFile                      // it means no running cluster by it
)

// lockUse says whether a command changes nodes over ssh.
type lockUse int

const (
	changesNoNode lockUse = iota
	locks
	locksAfterChecks // it first examines real machines, so only test/fleet reaches its lock
)

type operatorCommand struct {
	args      string
	inventory inventoryUse
	lock      lockUse
}

// operatorCommands has each command with --inventory or --ssh-config.
var operatorCommands = map[string]operatorCommand{
	"account add":             {"ci", findsIt, locks},
	"account import":          {"../rows.env", findsIt, locks},
	"account remove":          {"idle", findsIt, locks},
	"account set":             {"shop --streams 500", findsIt, locks},
	"backup declare":          {"", findsIt, locks},
	"backup drill":            {"", findsIt, changesNoNode},
	"backup extract":          {"--room ops --out ops", findsIt, changesNoNode},
	"backup list":             {"", findsIt, changesNoNode},
	"backup now":              {"", findsIt, changesNoNode},
	"cluster accept-disk":     {"n1", findsIt, locks},
	"cluster apply":           {"", findsIt, locks},
	"cluster fetch":           {"", findsIt, changesNoNode},
	"cluster gate":            {"", findsIt, changesNoNode},
	"cluster init":            {"", makesDirectory, locksAfterChecks},
	"cluster login":           {"", findsIt, changesNoNode},
	"cluster logs":            {"", findsIt, changesNoNode},
	"cluster recover":         {"n1 --stream ROOM_ops", findsIt, locks},
	"cluster refill":          {"n1", findsIt, locks},
	"cluster replace":         {"n1 root@new", findsIt, locksAfterChecks},
	"cluster rollout reload":  {"", findsIt, locks},
	"cluster rollout restart": {"", findsIt, locks},
	"cluster rollout upgrade": {"", findsIt, locks},
	"config check":            {"", onlyReadsFile, changesNoNode},
	"config recover":          {"--node n1", findsIt, changesNoNode},
	"config render":           {"--node n1 --out none --dry-run --keep-access shop --keep-access stats --keep-access idle", findsIt, changesNoNode},
	"config rotate":           {"issuer --stage trust", findsIt, changesNoNode},
	"deploy plan":             {"", findsIt, changesNoNode},
	"deploy rollback":         {"", findsIt, locks},
	"deploy stage":            {"", findsIt, locks},
	"deploy start":            {"", findsIt, locks},
	"deploy status":           {"", findsIt, changesNoNode},
	"doctor":                  {"", takesNamed, changesNoNode},
	"local grow":              {"", onlyReadsFile, locksAfterChecks},
	"monitoring config":       {"", findsIt, locks},
	"monitoring off":          {"", findsIt, locks},
	"pki init":                {"", onlyReadsFile, changesNoNode},
	"pki issue":               {"", findsIt, changesNoNode},
	"pki renew":               {"", findsIt, locks},
	"pki rotate-ca":           {"--authority cluster --stage trust", findsIt, locks},
	"pki status":              {"--nodes", takesFlag, changesNoNode},
	"pki verify":              {"", findsIt, changesNoNode},
	"recovery create":         {"", findsIt, changesNoNode},
	"recovery restore":        {"none.age --handle ann --backups none --dry-run", makesDirectory, locksAfterChecks},
	"recovery use":            {"none.age --handle ann", makesDirectory, changesNoNode},
	"recovery verify":         {"none.age", findsIt, changesNoNode},
	"restore":                 {"--account shop", findsIt, changesNoNode},
	"share add":               {"shop stats --subjects b", findsIt, locks},
	"share remove":            {"shop stats --subjects a", findsIt, locks},
}

// eachOperatorCommand walks the tree of commands, so that a new one cannot be forgotten.
func eachOperatorCommand(t *testing.T, do func(name string, c operatorCommand)) {
	t.Helper()
	a, _, _ := testApp()
	reachesNodes := func(f cli.Flag) bool { return f.Names()[0] == "inventory" || f.Names()[0] == "ssh-config" }
	eachCommand(rootCommand(a), nil, func(c *cli.Command, path []string) {
		name := strings.Join(path, " ")
		switch row, isListed := operatorCommands[name]; {
		case isListed:
			do(name, row)
		case slices.ContainsFunc(c.Flags, reachesNodes):
			t.Errorf("%s needs a row in operatorCommands", name)
		}
	})
}

// laptop has the directories and profiles of the clusters prod and staging, which do not run.
type laptop struct {
	t   *testing.T
	dir string
}

func newLaptop(t *testing.T, sshScript string) laptop {
	l := laptop{t, t.TempDir()}
	l.write("rows.env", "ACCOUNT_1=ci\n")
	l.write("elsewhere/ssh", "#!/bin/sh\n"+sshScript)
	t.Setenv("PATH", l.path("elsewhere")+":"+os.Getenv("PATH"))
	t.Setenv("CALLS", l.path("calls"))
	for i, name := range []string{"prod", "staging"} {
		text := "UNIBUS_CLUSTER=unibus ROUTE_NETWORK=public NATS_PORT=1 API_PORT=2 ROUTE_PORT=3\n" +
			"ACCOUNT_1=shop ACCOUNT_2=stats ACCOUNT_3=idle SHARE_1='from=shop to=stats subjects=a'\n"
		for n := 1; n <= 3; n++ {
			text += fmt.Sprintf("NODE_%d='n%[1]d ssh=root@%s%[1]d public=127.0.%[3]d.%[1]d'\n", n, name, i)
		}
		l.write(name+"/nodes.env", text)
		for _, line := range []string{
			"config init --dir DIR/secrets", "pki init --dir DIR/pki",
			fmt.Sprintf("profile save %s --api-url https://127.0.%d.1:2 --nats-url tls://127.0.%[2]d.1:1 ", name, i) +
				"--ca DIR/pki/client-ca.crt --ops-seed DIR/secrets/ops.nk",
		} {
			if _, code, stderr := l.run(nil, strings.ReplaceAll(line, "DIR", l.path(name))); code != 0 {
				t.Fatalf("%s: %s", line, stderr)
			}
		}
	}
	if err := client.SelectProfile(l.getenv(nil), "staging"); err != nil {
		t.Fatal(err)
	}
	return l
}

func (l laptop) path(name string) string { return filepath.Join(l.dir, name) }

func (l laptop) write(name, text string) {
	l.t.Helper()
	if err := errors.Join(os.MkdirAll(filepath.Dir(l.path(name)), 0o700), os.WriteFile(l.path(name), []byte(text), 0o700)); err != nil {
		l.t.Fatal(err)
	}
}

func (l laptop) getenv(env map[string]string) func(string) string {
	return func(name string) string {
		if name == "XDG_CONFIG_HOME" {
			return l.dir
		}
		return env[name]
	}
}

func (l laptop) run(env map[string]string, line string) (a *cmdutil.App, code int, stderr string) {
	a, _, errw := testApp()
	a.Env, a.Clock, a.Rand = l.getenv(env), time.Now, rand.Reader
	code = runCommandLine(l.t.Context(), a, strings.Fields(line))
	return a, code, errw.String()
}

// takeCalls returns what ssh has written down since the last call.
func (l laptop) takeCalls() string {
	calls, _ := os.ReadFile(l.path("calls")) // ssh may not have run
	l.write("calls", "")
	return string(calls)
}

// Each command that reads an inventory picks the same cluster, uses its keys, and logs in to no other. The profile staging is selected.
func TestCommandsPickTheSameCluster(t *testing.T) {
	if testing.Short() {
		t.Skip("exhaustive")
	}

	l := newLaptop(t, `for word; do case $word in root@*) echo "$word" >>"$CALLS" ;; esac; done; exit 255`)
	const refused = ""
	for _, mix := range []struct{ dir, flag, variable, profileFlag, profileVariable, want string }{
		{dir: "elsewhere", want: "staging"},
		{dir: "prod", want: "prod"},
		{dir: "staging", flag: "prod", want: "prod"},
		{dir: "staging", variable: "prod", want: "prod"},
		{dir: "elsewhere", flag: "prod", variable: "staging", want: "prod"},
		{dir: "elsewhere", profileFlag: "prod", want: "prod"},
		{dir: "prod", profileFlag: "prod", profileVariable: "staging", want: "prod"},
		{dir: "staging", flag: "prod", profileVariable: "prod", want: "prod"},
		{dir: "prod", profileFlag: "staging", want: refused},
		{dir: "prod", profileVariable: "staging", want: refused},
		{dir: "staging", flag: "prod", profileFlag: "staging", want: refused},
		{dir: "staging", variable: "prod", profileFlag: "staging", want: refused},
	} {
		t.Chdir(l.path(mix.dir))
		flags := " --timeout 20ms"
		env := map[string]string{"UNIBUS_PROFILE": mix.profileVariable}
		if mix.flag != "" {
			flags += " --inventory " + l.path(mix.flag+"/nodes.env")
		}
		if mix.profileFlag != "" {
			flags += " --profile " + mix.profileFlag
		}
		t.Setenv("UNIBUS_INVENTORY", "") // flags read their variables from the process
		if mix.variable != "" {
			env["UNIBUS_INVENTORY"] = l.path(mix.variable + "/nodes.env")
			t.Setenv("UNIBUS_INVENTORY", env["UNIBUS_INVENTORY"])
		}
		eachOperatorCommand(t, func(name string, c operatorCommand) {
			want := mix.want
			switch {
			case c.inventory == onlyReadsFile, c.inventory == takesFlag && mix.flag == "", c.inventory == takesNamed && mix.flag+mix.variable == "":
				return
			case c.inventory == makesDirectory:
				want = cmp.Or(mix.flag, mix.variable, mix.dir)
			}
			a, code, stderr := l.run(env, name+" "+c.args+flags)
			logins := l.takeCalls()
			if want == refused {
				namesBoth := strings.Contains(stderr, "profile staging is for the cluster at 127.0.1.1:2") && strings.Contains(stderr, "127.0.0.1:2")
				if code != clierr.ExitUsage || !namesBoth || logins != "" {
					t.Errorf("%s in %+v: exit %d after the logins %q: %s", name, mix, code, logins, stderr)
				}
				return
			}
			isWanted := func(path string) bool { return strings.HasPrefix(must(filepath.Abs(path))(t), l.path(want)) }
			other := map[string]string{"prod": "staging", "staging": "prod", "elsewhere": "root"}[want]
			switch {
			case a.Cluster == nil || !isWanted(a.Cluster.Inventory) || strings.Contains(logins, other):
				t.Errorf("%s in %+v picks %+v, with the logins %q: %s", name, mix, a.Cluster, logins, stderr)
			case c.inventory != makesDirectory && !isWanted(a.Settings.OpsSeed):
				t.Errorf("%s in %+v uses %s", name, mix, a.Settings.OpsSeed)
			}
		})
	}
}

// An inventory from a pipe is checked against the profile, and still leads to its nodes.
func TestInventoryFromAPipe(t *testing.T) {
	l := newLaptop(t, `echo "$@" >>"$CALLS"; exit 255`)
	t.Chdir(l.path("elsewhere"))
	for profile, wantsLogin := range map[string]bool{"prod": true, "staging": false} {
		r, w, err := os.Pipe()
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = r.Close() })
		must(w.Write(must(os.ReadFile(l.path("prod/nodes.env")))(t)))(t)
		_ = w.Close()
		_, code, stderr := l.run(nil, fmt.Sprintf("deploy status --profile %s --inventory /dev/fd/%d", profile, r.Fd()))
		if logins := l.takeCalls(); strings.Contains(logins, "root@prod1") != wantsLogin || (code == clierr.ExitUsage) == wantsLogin {
			t.Errorf("profile %s: exit %d after the logins %q: %s", profile, code, logins, stderr)
		}
	}
}

// While another run holds the lock, each command that changes nodes names its cluster, refuses, and has only read from the nodes.
// A scenario on booted systems tries each of them against a cluster that changes while the question is open.
func TestCommandsRespectTheLock(t *testing.T) {
	scenario := string(must(os.ReadFile("../../test/fleet/lock.sh"))(t))
	l := newLaptop(t, `tail -n 1 | cut -d"'" -f4 >>"$CALLS"; printf 'renewed %s\nholder bob runs a rollout\nend\n' $$`)
	t.Chdir(l.path("staging"))
	var runs sync.WaitGroup // each waits to see whether the other run is alive
	eachOperatorCommand(t, func(name string, c operatorCommand) {
		if c.lock != changesNoNode && !strings.Contains(scenario, name) {
			t.Errorf("test/fleet/lock.sh lacks %s", name)
		}
		// With --yes, config rotate changes the keys that the other commands are reading.
		if c.lock == locksAfterChecks || c.inventory != findsIt || name == "config rotate" {
			return
		}
		line := name + " " + c.args + " --yes"
		if c.lock == changesNoNode {
			line += " --timeout 1s"
		}
		runs.Go(func() {
			_, code, stderr := l.run(nil, line)
			isRefused := code == 3 && strings.Contains(stderr, "another run is changing the nodes: bob runs a rollout")
			hasHeading := strings.HasPrefix(stderr, "Cluster unibus: staging1, staging2, staging3\n")
			if isRefused != (c.lock == locks) || (isRefused && !hasHeading) {
				t.Errorf("%s: exit %d: %s", name, code, stderr)
			}
		})
	})
	runs.Wait()
	for function := range strings.FieldsSeq(l.takeCalls()) {
		if function != "lock_take" && !remote.IsReadOnly(function) {
			t.Errorf("a node has run %s", function)
		}
	}
}
