package nodes

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// verdictWorld is a local cluster, as one test sees it.
type verdictWorld struct{ cluster.LocalRunner }

func (w *verdictWorld) run(code int, line, words string) string {
	w.T.Helper()
	return w.CLI(w.Home, code, words, strings.Fields(line)...)
}

func (w *verdictWorld) wantWithout(code int, line, words string) {
	w.T.Helper()
	if out := w.run(code, line, ""); strings.Contains(out, words) {
		w.T.Errorf("%s says %q:\n%s", line, words, out)
	}
}

func (w *verdictWorld) waitFor(line, words string) {
	w.T.Helper()
	cluster.WaitFor(w.T, 2*time.Minute, line+" to say "+words, func() error {
		if out, _ := w.CLICommand(w.Home, strings.Fields(line)...).CombinedOutput(); !strings.Contains(string(out), words) {
			cluster.Wait(w.T.Context(), time.Second) // each run is a process
			return errors.New(string(out))
		}
		return nil
	})
}

func (w *verdictWorld) writeFile(name, text string) {
	w.T.Helper()
	team.NoError(w.T, os.WriteFile(filepath.Join(w.Dir, name), []byte(text), 0o600))
}

// No command is content with what it has not seen, and none raises an alarm over unibus's own doing.
func TestVerdictsSayWhatWasObserved(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	r := cluster.NewLocalRunner(t)
	r.CLI(r.Home, 0, "", "local", "up")
	for _, s := range []struct {
		name string
		test func(*verdictWorld)
	}{
		{"check", (*verdictWorld).testCheckLeavesNoViolation},
		{"partial sources", (*verdictWorld).testPartialSources},
		{"client port", (*verdictWorld).testClosedClientPort},
		{"older accounts", (*verdictWorld).testOlderAccountsFile},
		{"frozen server", (*verdictWorld).testFrozenServer},
		{"log file", (*verdictWorld).testLogFile},
		{"encryption", (*verdictWorld).testEncryptionKey},
	} {
		t.Run(s.name, func(t *testing.T) {
			w := &verdictWorld{*r}
			w.T = t
			s.test(w)
		})
	}
}

func (w *verdictWorld) testCheckLeavesNoViolation() {
	for range 5 {
		w.run(0, "check --duration 1s --max-gap 1m", "3 of 3 nodes received all")
	}
	w.run(3, "check --duration 10ms --rate 1", "nothing was tested")
	w.run(0, "logs", "no permission violations")
}

func (w *verdictWorld) testPartialSources() {
	inventory := " --inventory " + filepath.Join(w.Dir, "nodes.env")
	for _, line := range []string{"config check --dir " + filepath.Join(w.Dir, "n1/etc"), "pki verify --dir " + filepath.Join(w.Dir, "pki")} {
		w.run(0, line, "That needs --inventory")
		w.wantWithout(0, line+inventory, "Not checked")
	}
	w.run(0, "audit verify", "Not checked: who has signed")
	w.run(0, "cluster wait --api-url "+w.Describe().APIURLs[0], "only 1 of the 3 nodes")
	w.wantWithout(0, "cluster wait", "only")
	w.run(0, "alert list", "your 0 durable rooms")
	w.run(0, "queue list", "of which you are a member")
	w.run(0, "account add empty", "")
	w.run(1, "consumer list empty", "consumer list --account empty")
	w.wantWithout(1, "consumer list neither", "--account")
	w.run(0, "logs --account emty", "declares no account emty")
	w.wantWithout(0, "logs --account empty", "declares no account")
}

// A listener that never answers stands for a firewall that drops, and a free port for one that rejects.
func (w *verdictWorld) testClosedClientPort() {
	silent, err := net.Listen("tcp", "127.0.0.1:0")
	team.NoError(w.T, err)
	defer func() { _ = silent.Close() }()
	refusing := cluster.Loopback(cluster.FreePort(w.T))
	d := w.Describe()
	status := fmt.Sprintf("status --timeout 25s --nats-url %s,tls://%s,tls://%s", d.NATSURLs[0], silent.Addr(), refusing)
	out := w.run(0, status, fmt.Sprintf("the API of n2, but not its client port %s: no answer in time", silent.Addr()))
	if !strings.Contains(out, "the API of n3, but not its client port "+refusing) || strings.Contains(out, "the API of n1") {
		w.T.Errorf("status names the wrong nodes:\n%s", out)
	}
	w.run(0, status+" --json --api-url "+d.APIURLs[0], `"address": "`+refusing)
	w.wantWithout(0, "status --timeout 25s", "client port")
	w.run(0, "local node kill n3", "")
	w.wantWithout(3, "status --timeout 25s", "client port")
	w.run(0, "local up", "")
}

func (w *verdictWorld) testOlderAccountsFile() {
	const file, warning = "n1/etc/nats/conf.d/accounts.conf", "it lacks account chatter"
	older, err := os.ReadFile(filepath.Join(w.Dir, file))
	team.NoError(w.T, err)
	w.run(0, "cluster gate", "")
	w.run(0, "account add chatter", "")
	w.writeFile(file, string(older))
	team.NoError(w.T, w.Processes()["n1/nats"].Signal(syscall.SIGHUP))
	w.waitFor("status", warning)
	w.waitFor("cluster check", "n1: its server has other accounts than it declares: "+warning+": unibusctl local up")
	w.waitFor("doctor", warning)
	w.run(0, "local up", "")
	w.run(0, "cluster reload --yes", "")
	w.waitFor("cluster check", "OK")
}

// While a node restarts its frozen server, no message names a buffer. Once status is content, both its tables are.
func (w *verdictWorld) testFrozenServer() {
	w.run(0, "cluster gate", "")
	frozen := w.Processes()["n2/nats"]
	team.NoError(w.T, frozen.Signal(syscall.SIGSTOP))
	defer func() { _ = frozen.Signal(syscall.SIGCONT) }()
	atFrozenNode := " --api-url " + w.Describe().APIURLs[1]
	cluster.WaitFor(w.T, 3*time.Minute, "the restart", func() error {
		users, _ := runShell(&w.LocalRunner, "unibusctl user list --timeout 1s"+atFrozenNode)
		status, err := runShell(&w.LocalRunner, "unibusctl status --timeout 50s")
		if strings.Contains(users+status, "buffer") {
			w.T.Errorf("a lost connection is called a full buffer:\n%s%s", users, status)
		}
		if frozen.Alive() || err != nil {
			return errors.New(status)
		}
		if regexp.MustCompile(`(?m)^n2 +(silent|unavailable|away) `).MatchString(status) {
			w.T.Errorf("the tables disagree:\n%s", status)
		}
		return nil
	})
	w.waitFor("audit list --kind node", "n2: its nats-server was stopped: it was frozen")
}

func (w *verdictWorld) testLogFile() {
	log := filepath.Join(w.Dir, "server.log")
	w.writeFile("nats.conf", fmt.Sprintf("log_file: %q\n", log))
	w.run(0, "local up", "")
	w.run(3, "logs", "log_file: "+log)
	w.wantWithout(3, "logs --since 1s", "no permission violations")
}

// A new encryption key is rejected, but one that a server got under an earlier release is kept.
func (w *verdictWorld) testEncryptionKey() {
	store := filepath.Join(w.Dir, "n1/state/jetstream")
	check := "config check --dir " + filepath.Join(w.Dir, "n1/etc")
	w.writeFile("n1/etc/nats/conf.d/local.conf", fmt.Sprintf("jetstream {\nstore_dir: %q\nkey: hunter2\ninclude jetstream.conf\n}\n", store))
	w.run(2, check, "encrypt the disk instead")
	w.run(1, "local up", "nothing was started or stopped, because jetstream has an encryption key")
	w.run(1, "local restart n1", "nothing was started or stopped, because jetstream has an encryption key")
	team.NoError(w.T, os.RemoveAll(filepath.Join(w.Dir, "n1", "loaded"))) // without that copy, the files on disk count as loaded
	w.run(0, "local restart n1", "")
	w.run(0, "cluster wait", "")
	w.run(1, check, "keep it while a store is encrypted")
	w.run(0, "local up", "WARNING: jetstream has an encryption key")
}

// Between machines, a client falls back to the WebSocket of another node. check does not take that node for the dead one.
func TestCheckTakesNoOtherNodeForADeadOne(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := team.Start(t, cluster.Options{Networks: true, Long: true})
	w.WriteAdminSeed(w.Admin)
	w.MustRun(t, "room", "create", "probe", "--durable")
	w.Kill(1)
	var r cluster.Result
	cluster.WaitFor(t, 3*time.Minute, "a check that reaches the living nodes", func() error {
		r = w.CLI("check", "--room", "probe", "--duration", "1s", "--max-gap", "1m")
		if r.Code > 1 || strings.Count(r.Stdout, "not reached") > 1 {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
	if r.Code != 1 || !strings.Contains(r.Stdout, "2 of 3 nodes received all") {
		t.Errorf("%+v", r)
	}
}
