package nodes

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// runShell runs a command line as the admin would paste it: with only their profile, and in another directory.
func runShell(r *cluster.LocalRunner, line string) (output string, err error) {
	cmd := exec.CommandContext(r.T.Context(), "sh", "-ec", line)
	cmd.Dir = r.Home
	cmd.Env = []string{"HOME=" + r.Home, "XDG_CONFIG_HOME=" + filepath.Join(r.Home, ".config"), "PATH=" + r.Bin + ":" + os.Getenv("PATH")}
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// followSuggestion repeats a command until it suggests a next command that matches a pattern, and runs the suggested command.
func followSuggestion(r *cluster.LocalRunner, command, pattern, more string) {
	r.T.Helper()
	suggested := ""
	cluster.WaitFor(r.T, time.Minute, command+" to suggest "+pattern, func() error {
		out, _ := runShell(r, command) // it fails, or there would be no suggestion
		if suggested = regexp.MustCompile(pattern).FindString(out); suggested == "" {
			return errors.New(out)
		}
		return nil
	})
	if out, err := runShell(r, suggested+more); err != nil {
		r.T.Fatalf("%s: %v\n%s", suggested, err, out)
	}
}

// The commands that status and doctor suggest work as printed on a local cluster.
func TestLocalClusterSuggestions(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	d := cluster.NewLocalRunner(t)
	d.CLI(d.Home, 0, "", "local", "up")
	d.CLI(d.Home, 0, "", "room", "create", "ops", "--durable")
	for _, text := range []string{"the first", "the second", "the third"} {
		d.CLI(d.Home, 0, "", "pub", "ops", text)
	}
	d.CLI(d.Home, 0, "", "local", "down")
	d.EditStreamFile("BUS", "ROOM_ops", "the second", func(data []byte, at int) []byte { data[at] ^= 1; return data })
	d.CLI(d.Home, 0, "", "local", "up")
	followSuggestion(d, "unibusctl status", `unibusctl cluster refill n3 --stream ROOM_ops`, " --yes")
	cluster.WaitFor(t, time.Minute, "the warning to end", func() error {
		if out, err := runShell(d, "unibusctl cluster check && unibusctl cluster gate"); err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	})

	before := d.Processes()
	d.CLI(d.Home, 0, "Restarted n2", "local", "restart", "n2")
	d.CLI(d.Home, 1, "has no node", "local", "restart", "n7")
	for name, p := range before {
		if p.Alive() == strings.HasPrefix(name, "n2/") {
			t.Errorf("after the restart of n2, the earlier %s runs: %t", name, p.Alive())
		}
	}
	waitHealthy(d, "the restarted node")

	if err := d.Processes()["n1/authcallout"].Signal(syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	followSuggestion(d, "unibusctl doctor", `tail -n 50 \S+/n1/log/authcallout.log`, "")
	followSuggestion(d, "unibusctl cluster check", `unibusctl local status`, " || [ $? = 3 ]")
}

// A node can stop its own server while up waits for it, as it must to set a damaged replica aside. up neither delays that
// nor takes it for a crash, also as the supervisor.
func TestLocalUpLetsANodeRestartItsServer(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	r := cluster.NewLocalRunner(t)
	r.CLI(r.Home, 0, "", "local", "up")
	for _, flags := range [][]string{nil, {"--foreground"}} {
		paused := r.Processes()["n1/membership"] // up waits for it
		if err := paused.Signal(syscall.SIGSTOP); err != nil {
			t.Fatal(err)
		}
		var log cluster.Buffer
		up := r.CLICommand(r.Home, slices.Concat([]string{"local", "up", "--verbose"}, flags)...)
		up.Stderr = &log
		if err := up.Start(); err != nil {
			t.Fatal(err)
		}
		wait := sync.OnceValue(up.Wait)
		t.Cleanup(func() { _ = up.Process.Signal(syscall.SIGTERM); _ = wait() })
		waitForLog := func(words string) {
			t.Helper()
			cluster.WaitFor(t, 2*time.Minute, words, func() error {
				if !strings.Contains(log.String(), words) {
					return errors.New(log.String())
				}
				return nil
			})
		}
		waitForLog("waiting for n1/membership")
		r.CLI(r.Home, 0, "stop n3/nats", "local", "node", "server", "n3", "stop")
		if err := paused.Signal(syscall.SIGCONT); err != nil {
			t.Fatal(err)
		}
		waitForLog("The cluster is up") // the node has started its server again
		if flags == nil {
			if err := wait(); err != nil {
				t.Fatalf("%v\n%s", err, &log)
			}
		}
	}
}
