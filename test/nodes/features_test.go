package nodes

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// A node whose server has the second ack format on does not serve, and every check says why. A node whose configuration merely
// lacks the pin serves.
func TestIncompatibleFeatureFlag(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	const why = "js_ack_fc_v2"
	w := team.Start(t, cluster.Options{})
	w.WriteAdminSeed(w.Admin)
	restartWith := func(flags string) {
		t.Helper()
		file := filepath.Join(w.Etc(2), "nats", "conf.d", "local.conf")
		if err := os.WriteFile(file, []byte("feature_flags { "+flags+" }\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		w.Term(2, cluster.NATS)
		w.StartNode(2, cluster.NATS)
	}
	restartWith("js_ack_fc_v2: true")
	for _, tt := range []struct {
		code int
		args []string
	}{
		{1, []string{"cluster", "check"}},
		{3, []string{"status"}},
		{2, []string{"doctor"}},
		{2, []string{"config", "check", "--dir", w.Etc(2)}},
		{3, []string{"cluster", "gate", "--timeout", "2s", "--inventory", w.Inventory()}},
	} {
		cluster.WaitFor(t, time.Minute, fmt.Sprint(tt.args, " to name the flag"), func() error {
			if r := w.CLI(tt.args...); r.Code != tt.code || !strings.Contains(r.Stdout+r.Stderr, why) {
				return fmt.Errorf("%+v", r)
			}
			return nil
		})
	}

	restartWith("js_api_reply_v2: true")
	w.WaitHealthy(time.Minute)
}

// local up refuses the second ack format and a forbidden listener in nats.conf before it stops anything.
func TestLocalUpRefusesIncompatibleFlag(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	r := cluster.NewLocalRunner(t)
	r.Must(0, "render")
	file := filepath.Join(r.Dir, "nats.conf")
	appendTo(t, file, "feature_flags { js_ack_fc_v2: true }\n")
	r.CLI(r.Home, 1, "correct "+file+", and run the command again: js_ack_fc_v2: false", "local", "up")
	if err := os.WriteFile(file, []byte("leafnodes { listen: \"127.0.0.1:-1\" }\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	r.CLI(r.Home, 1, "correct "+file+", and run the command again: remove it", "local", "up")
	if started := r.Processes(); len(started) > 0 {
		t.Errorf("it has started %v", started)
	}
}
