package monitoring

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"testing"
	"time"

	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// A healthy server logs no errors. Its node still tries an anonymous login after each reload and restart, and leaves service if
// that is admitted.
func TestHealthyServerLogsNoErrors(t *testing.T) {
	tier.Long(t, tier.Timed) // a server that answers late is probed again
	m := newMonitored(t, cluster.Options{})
	complaints := func() []string {
		log, err := os.ReadFile(m.LogFile(1, cluster.NATS))
		if err != nil {
			t.Fatal(err)
		}
		return regexp.MustCompile(`\[ERR\].*`).FindAllString(string(log), -1)
	}
	cluster.Wait(t.Context(), 20*time.Second) // the probes of the start
	before := len(complaints())
	cluster.Hold(t, 35*time.Second, "a log without errors", func() error {
		if added := complaints()[before:]; len(added) > 0 {
			return fmt.Errorf("%q", added)
		}
		return nil
	})

	m.ReloadServer(1)
	cluster.WaitFor(t, 30*time.Second, "a probe after the reload", func() error {
		if len(complaints()) == before {
			return fmt.Errorf("the log still has %d errors", before)
		}
		return nil
	})

	open := fmt.Appendf(nil, "no_auth_user: %q\n", team.PublicKey(t, m.Seed("authcallout-bus")))
	if err := cluster.WriteFile(filepath.Join(m.Etc(1), "nats", "conf.d", "local.conf"), open, 0o600); err != nil {
		t.Fatal(err)
	}
	m.Kill(1, cluster.NATS)
	m.StartNode(1, cluster.NATS)
	admitted := regexp.MustCompile("without credentials was admitted")
	cluster.WaitFor(t, time.Minute, "n1 to notice that its server is open", func() error {
		enforcing := m.Metric(cluster.Membership, `unibus_ready_check{check="enforce"}`)
		if enforcing != 2 || !admitted.MatchString(m.LogTail(1, cluster.Membership, 100)) {
			return fmt.Errorf("%v nodes pass the check", enforcing)
		}
		return nil
	})
}
