package operate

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

// shell runs a command line as the admin would paste it: with only their profile, and in another directory.
func (r *localRunner) shell(line string) (output string, err error) {
	cmd := exec.CommandContext(r.t.Context(), "sh", "-ec", line)
	cmd.Dir = r.home
	cmd.Env = []string{"HOME=" + r.home, "XDG_CONFIG_HOME=" + filepath.Join(r.home, ".config"), "PATH=" + r.bin + ":" + os.Getenv("PATH")}
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// follow repeats a command until it suggests a next command that matches a pattern, and runs the suggested command.
func (r *localRunner) follow(command, pattern, more string) {
	r.t.Helper()
	suggested := ""
	cluster.WaitFor(r.t, time.Minute, command+" to suggest "+pattern, func() error {
		out, _ := r.shell(command) // it fails, or there would be no suggestion
		if suggested = regexp.MustCompile(pattern).FindString(out); suggested == "" {
			return errors.New(out)
		}
		return nil
	})
	if out, err := r.shell(suggested + more); err != nil {
		r.t.Fatalf("%s: %v\n%s", suggested, err, out)
	}
}

// The commands that status and doctor suggest work as printed on a local cluster.
func TestLocalClusterSuggestions(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	d := &damagedCluster{newLocalRunner(t)}
	d.ctl(d.home, 0, "", "local", "up")
	d.ctl(d.home, 0, "", "room", "create", "ops", "--durable")
	for _, text := range []string{"the first", "the second", "the third"} {
		d.ctl(d.home, 0, "", "pub", "ops", text)
	}
	d.ctl(d.home, 0, "", "local", "down")
	d.edit("BUS", "ROOM_ops", "the second", func(data []byte, at int) []byte { data[at] ^= 1; return data })
	d.ctl(d.home, 0, "", "local", "up")
	d.follow("unibusctl status", `unibusctl cluster refill n3 --stream ROOM_ops`, " --yes")
	cluster.WaitFor(t, time.Minute, "the warning to end", func() error {
		if out, err := d.shell("unibusctl cluster check && unibusctl cluster gate"); err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	})

	before := d.processes()
	d.ctl(d.home, 0, "Restarted n2", "local", "restart", "n2")
	d.ctl(d.home, 1, "has no node", "local", "restart", "n7")
	for name, p := range before {
		if p.Alive() == strings.HasPrefix(name, "n2/") {
			t.Errorf("after the restart of n2, the earlier %s runs: %t", name, p.Alive())
		}
	}
	d.waitHealthy("the restarted node")

	if err := d.processes()["n1/authcallout"].Signal(syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	d.follow("unibusctl doctor", `tail -n 50 \S+/n1/log/authcallout.log`, "")
	d.follow("unibusctl cluster check", `unibusctl local status`, " || [ $? = 3 ]")
}

// A node can stop its own server while up waits for it, as it must to set a damaged replica aside. up neither delays that
// nor takes it for a crash, also as the supervisor.
func TestLocalUpLetsANodeRestartItsServer(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	r := newLocalRunner(t)
	r.ctl(r.home, 0, "", "local", "up")
	for _, flags := range [][]string{nil, {"--foreground"}} {
		paused := r.processes()["n1/membership"] // up waits for it
		if err := paused.Signal(syscall.SIGSTOP); err != nil {
			t.Fatal(err)
		}
		var log cluster.Buffer
		up := r.ctlCommand(r.home, slices.Concat([]string{"local", "up", "--verbose"}, flags)...)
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
		r.ctl(r.home, 0, "stop n3/nats", "local", "node", "server", "n3", "stop")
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
