package monitoring

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// The first upgraded node shows the streams of its replicas, and names the nodes that cannot report. A node of level 9 fails no status.
func TestFiguresDuringAnUpgrade(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	now := cluster.Binaries(t)
	m := newMonitored(t, cluster.Options{Bin: cluster.Released(t, cluster.Release9), Accounts: []string{"shop"}})
	m.startShopProgram(t, "shopper").addStream(jetstream.StreamConfig{Name: "FULL", MaxMsgs: 3, Discard: jetstream.DiscardNew}, 3)
	run := func(node int, args ...string) (output string, code int) {
		cmd := m.CLICommand(map[string]string{"UNIBUS_API_URL": m.APIURL(node)}, args...)
		cmd.Path = filepath.Join(now, "unibusctl")
		out, _ := cmd.CombinedOutput() // the exit code tells
		return string(out), cmd.ProcessState.ExitCode()
	}
	if out, code := run(2, "status"); code != 0 || strings.Contains(out, "WARNING") {
		t.Errorf("status at an older node: %d %s", code, out)
	}
	if out, code := run(2, "stream", "list"); code != 3 || !strings.Contains(out, "earlier release") {
		t.Errorf("stream list at an older node: %d %s", code, out)
	}

	m.Term(1, cluster.Membership)
	m.SetBinary(1, cluster.Membership, filepath.Join(now, "unibus-membership"))
	m.StartNode(1, cluster.Membership)
	m.WaitHealthy(time.Minute)
	cluster.WaitFor(t, time.Minute, "the figures of n1", func() error {
		streams, missing := m.appStreams(t, 1)
		if streams["FULL"].Condition != "full" || !slices.Equal(missing, []string{"n2", "n3"}) {
			return fmt.Errorf("they are %+v, without %v", streams, missing)
		}
		return nil
	})
}
