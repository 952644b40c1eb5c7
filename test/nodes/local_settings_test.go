package nodes

import (
	"os"
	"path/filepath"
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
	r.CLI(r.Home, 1, "nats-server of n1 exited (server log: error opening file", "local", "up")
	r.CLI(r.Home, 0, "does not apply your edit", "local", "account", "add", "shop")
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
	r.CLI(r.Home, 0, "Restarting the server of n3", "local", "up")
	r.CLI(r.Home, 0, "There was nothing to do", "local", "up")
}
