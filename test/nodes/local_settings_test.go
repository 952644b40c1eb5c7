package nodes

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// A setting that passes nats-server -t but stops the server costs a local cluster one node, which local up brings back.
func TestLocalUpRollsBackABadSetting(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	r := cluster.NewLocalRunner(t)
	setConf := func(text string) {
		team.NoError(t, os.WriteFile(filepath.Join(r.Dir, "nats.conf"), []byte(text), 0o600))
	}
	r.CLI(r.Home, 0, "", "local", "up")
	before := r.Processes()
	setConf(`log_file: "` + filepath.Join(r.Dir, "absent", "nats.log") + `"`)
	r.CLI(r.Home, 1, "the edited nats.conf failed on n1: nats-server exited (server log: error opening file", "local", "up")
	r.CLI(r.Home, 0, "does not apply your edit", "account", "add", "shop")
	r.CLI(r.Home, 0, "", "cluster", "wait")
	for _, key := range []string{"n2/nats", "n3/nats"} {
		if now := r.Processes()[key]; now.PID == 0 || now.PID != before[key].PID {
			t.Errorf("%s was restarted", key)
		}
	}

	r.CLI(r.Home, 0, "", "local", "down")
	r.CLI(r.Home, 1, "The previous one was restored", "local", "up")
	r.CLI(r.Home, 0, "shop", "account", "list")

	setConf("max_control_line: 16") // the server keeps running, but rejects every connection
	r.CLI(r.Home, 1, "maximum control line exceeded", "local", "up")

	setConf("max_payload: 2MB")
	r.CLI(r.Home, 0, "n3: restart unibus-nats", "local", "up")
	r.CLI(r.Home, 0, "There was nothing to do", "local", "up")
}

// local up rejects an edit with a critical finding before any server sees it. If the servers already run with such a
// file, the cluster still starts, and the file can be removed. An edited local.conf reaches one server at a time.
func TestLocalUpChecksEveryEdit(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	r := cluster.NewLocalRunner(t)
	up := func(code int, want string) {
		t.Helper()
		r.CLI(r.Home, code, want, "local", "up")
	}
	natsConf := filepath.Join(r.Dir, "nats.conf")
	localConf := func(node string) string { return filepath.Join(r.Dir, node, "etc/nats/conf.d/local.conf") }
	write := func(file, text string) { team.NoError(t, os.WriteFile(file, []byte(text), 0o600)) }
	writeLocalConfs := func(text string) {
		for _, node := range []string{"n1", "n2", "n3"} {
			write(localConf(node), text)
		}
	}
	serverPIDs := func(nodes ...string) (pids string) {
		for _, node := range nodes {
			pids += fmt.Sprintln(r.Processes()[node+"/nats"].PID)
		}
		return pids
	}

	// loadUnchecked makes the servers run with nats.conf, as an earlier release would have.
	loadUnchecked := func(text string) {
		write(natsConf, text)
		r.Must(0, "render")
		for _, node := range []string{"n1", "n2", "n3"} {
			team.NoError(t, os.RemoveAll(filepath.Join(r.Dir, node, "loaded"))) // without that copy, the files on disk count as loaded
			r.Must(0, "kill", node)                                             // a serving node would wait for the others, which the file may have broken
			r.CLI(r.Home, 0, "", "local", "restart", node)
			write(filepath.Join(r.Dir, node, "working-nats.conf"), text)
			team.NoError(t, os.RemoveAll(filepath.Join(r.Dir, node, "loaded")))
		}
	}

	up(0, "")
	before := serverPIDs("n1", "n2", "n3")
	const authorization = "authorization { timeout: 30 }"
	sharedStore := filepath.Join(r.Dir, "bigger-disk")
	for _, text := range []string{
		authorization,
		"no_such_setting: 1",
		fmt.Sprintf("jetstream { store_dir: %q, max_memory_store: 1G, max_file_store: 50G }", sharedStore),
		fmt.Sprintf("jetstream { store_dir: %q, include jetstream.conf }", sharedStore),
	} {
		write(natsConf, "\n"+text)
		up(1, natsConf+":2")
		up(1, natsConf+":2") // the rejected file doesn't count as being in use
		generated, err := os.ReadFile(filepath.Join(r.Dir, "n1/etc/nats/conf.d/common.conf"))
		if err != nil || strings.Contains(string(generated), text) {
			t.Errorf("the next start of n1 would load %s (%v)", text, err)
		}
	}
	team.NoError(t, os.Remove(natsConf))
	write(localConf("n2"), authorization)
	up(1, localConf("n2")+":1")
	if serverPIDs("n1", "n2", "n3") != before {
		t.Fatal("a rejected edit has restarted a server")
	}

	// This line passes every check, but stops the server.
	before = serverPIDs("n2", "n3")
	writeLocalConfs(fmt.Sprintf("log_file: %q", filepath.Join(r.Dir, "absent", "nats.log")))
	r.CLI(r.Home, 1, "has not loaded your edit", "account", "add", "shop")
	up(1, "the edited local.conf failed on n1: nats-server exited (server log: error opening file")
	up(1, "error opening file")
	if serverPIDs("n2", "n3") != before {
		t.Fatal("a fatal local.conf has reached a second server")
	}
	writeLocalConfs("")
	write(natsConf, "trace: true")
	up(0, "trace writes")

	// Nobody can log in with this block, so the cluster needn't be healthy for its removal.
	loadUnchecked(authorization)
	team.NoError(t, os.Remove(natsConf))
	up(0, "")
	r.CLI(r.Home, 0, "", "cluster", "gate")

	// A file that is in use starts again with a warning, but another critical setting isn't accepted with it.
	loadUnchecked("write_deadline: 1m") // a million seconds
	r.CLI(r.Home, 0, "", "local", "down")
	up(0, "already runs with it")
	appendTo(t, natsConf, "\n"+authorization)
	up(1, "there is no auth_callout")

	// The cluster works with that file, so a correction is tried on one server first, like any other edit.
	before = serverPIDs("n2", "n3")
	write(natsConf, fmt.Sprintf("log_file: %q", filepath.Join(r.Dir, "absent", "nats.log")))
	up(1, "n1 is serving with its previous nats.conf again")
	if serverPIDs("n2", "n3") != before {
		t.Fatal("a fatal correction has reached a second server")
	}
	team.NoError(t, os.Remove(natsConf))
	up(0, "n3: restart unibus-nats")
	r.CLI(r.Home, 0, "", "cluster", "gate")
}
