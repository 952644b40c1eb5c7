package nodes

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/fault"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

const (
	stallingNode = "n3"
	// stallRecoveryTimeout is how long a stalled disk may block replicated streams. The manual allows 5 s more for reconnecting.
	stallRecoveryTimeout = 25 * time.Second
)

// A disk stall of two seconds costs nothing. A lasting one makes the node stop its server, so that the other nodes can take over its
// streams. Afterwards the status and the audit log name the memory stream that the restart has emptied, and no other stream.
func TestDiskStallReportsEmptiedStreams(t *testing.T) {
	tier.Long(t, tier.Timed, tier.Disk)
	r := cluster.NewLocalRunner(t)
	disk := fault.NewDisk(t, filepath.Join(r.Dir, stallingNode))
	r.Must(0, "up")
	js := connectToNewAccount(r)
	cache := createStreamLedBy(t, js, stallingNode, jetstream.StreamConfig{Name: "CACHE", Storage: jetstream.MemoryStorage, Replicas: 1})
	createStreamLedBy(t, js, stallingNode, jetstream.StreamConfig{Name: "KEPT_ON_DISK", Replicas: 1})
	var replicated []string
	for i := range 6 {
		config := jetstream.StreamConfig{Name: fmt.Sprint("KEPT_", i), Replicas: 3}
		if i%2 == 0 {
			config.Storage = jetstream.MemoryStorage
		}
		createStreamLedBy(t, js, stallingNode, config)
		replicated = append(replicated, config.Name)
	}
	_, err := js.Publish(t.Context(), "CACHE", nil)
	team.NoError(t, err)

	team.NoError(t, disk.Freeze())
	publishFor(t, js, replicated, 2*time.Second)
	team.NoError(t, disk.Thaw())
	publishFor(t, js, replicated, 12*time.Second) // longer than the node takes to stop its server
	wantMessageCount(t, cache, 1)
	if status, _ := runAsAdmin(r, "status"); strings.Contains(status, "emptied") {
		t.Fatalf("after a brief stall:\n%s", status)
	}

	limit := tier.Limit(stallRecoveryTimeout, 2*stallRecoveryTimeout)
	team.NoError(t, disk.Freeze())
	for i, blocked := range publishFor(t, js, replicated, limit+5*time.Second) {
		t.Logf("%s: the last write failed %.1f s after the disk froze", replicated[i], blocked.Seconds())
		if blocked > limit {
			t.Errorf("%s is still blocked after %s", replicated[i], limit)
		}
	}
	team.NoError(t, disk.Thaw())

	for command, want := range map[string]string{
		"status":                        "emptied shop/CACHE",
		"cluster check":                 "emptied",
		"audit list --kind node --json": "emptied shop/CACHE",
		"audit list --kind node":        "node.restarted",
	} {
		cluster.WaitFor(t, 2*time.Minute, command+" to succeed and print "+want, func() error {
			out, err := runAsAdmin(r, strings.Fields(command)...)
			words := strings.Join(strings.Fields(out), " ")
			if err != nil || !strings.Contains(words, want) || strings.Contains(words, "emptied shop/KEPT") {
				return errors.Join(err, errors.New(out))
			}
			t.Logf("%s:\n%s", command, out)
			return nil
		})
	}
	wantMessageCount(t, cache, 0)
}

func runAsAdmin(r *cluster.LocalRunner, args ...string) (string, error) {
	shell := []string{"-euc", `. "$0"; exec "$@"`, filepath.Join(r.Dir, "env"), filepath.Join(r.Bin, "unibusctl")}
	cmd := exec.CommandContext(r.T.Context(), "sh", append(shell, args...)...)
	cmd.Env = r.Env
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// connectToNewAccount adds the account shop, and connects to it through n1.
func connectToNewAccount(r *cluster.LocalRunner) jetstream.JetStream {
	file := filepath.Join(r.Home, "token")
	for _, args := range [][]string{
		{"account", "add", "shop", "--disk", "100MB", "--streams", "100"},
		{"token", "create", "app", "--account", "shop", "--out", file},
	} {
		if out, err := runAsAdmin(r, args...); err != nil {
			tier.GiveUp(r.T, "%v: %v\n%s", args, err, out)
		}
	}
	token, err := os.ReadFile(file)
	team.NoError(r.T, err)
	described := r.Describe()
	var nc *nats.Conn
	cluster.WaitReady(r.T, time.Minute, "a login", func() (err error) {
		nc, err = nats.Connect(described.NATSURLs[0], nats.RootCAs(described.CA), nats.Token(strings.TrimSpace(string(token))),
			nats.MaxReconnects(-1), nats.IgnoreDiscoveredServers())
		return err
	})
	r.T.Cleanup(nc.Close)
	js, err := jetstream.New(nc)
	team.NoError(r.T, err)
	return js
}

// createStreamLedBy moves the leader of a replicated stream to the node. It creates a single-replica stream again until the
// servers place it there.
func createStreamLedBy(t *testing.T, js jetstream.JetStream, node string, config jetstream.StreamConfig) (s jetstream.Stream) {
	t.Helper()
	cluster.WaitReady(t, time.Minute, node+" to lead "+config.Name, func() (err error) {
		if s, err = js.CreateStream(t.Context(), config); err != nil {
			return err
		}
		leader := s.CachedInfo().Cluster.Leader
		switch {
		case leader == node:
			return nil
		case config.Replicas == 1:
			// The servers prefer the node with the fewest streams, so a filler takes this stream's place.
			err = js.DeleteStream(t.Context(), config.Name)
			filler := jetstream.StreamConfig{Name: fmt.Sprint("KEPT_FILLER_", time.Now().UnixNano()), Replicas: 1}
			_, _ = js.CreateStream(t.Context(), filler)
		default:
			placement := fmt.Appendf(nil, `{"placement":{"preferred":%q}}`, node)
			_, err = js.Conn().Request("$JS.API.STREAM.LEADER.STEPDOWN."+config.Name, placement, time.Second)
		}
		return errors.Join(fmt.Errorf("led by %q", leader), err)
	})
	return s
}

// publishFor keeps writing to the streams. For each one it returns the time from the start until its last failed write.
func publishFor(t *testing.T, js jetstream.JetStream, streams []string, duration time.Duration) []time.Duration {
	began := time.Now()
	blocked := make([]time.Duration, len(streams))
	var group sync.WaitGroup
	for i, name := range streams {
		group.Go(func() {
			for tick := time.Tick(200 * time.Millisecond); time.Since(began) < duration; <-tick {
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				if _, err := js.Publish(ctx, name, nil); err != nil {
					blocked[i] = time.Since(began)
				}
				cancel()
			}
		})
	}
	group.Wait()
	return blocked
}

func wantMessageCount(t *testing.T, s jetstream.Stream, want uint64) {
	t.Helper()
	cluster.WaitFor(t, time.Minute, fmt.Sprintf("%d messages in the stream", want), func() error {
		info, err := s.Info(t.Context())
		if err == nil && info.State.Msgs != want {
			return fmt.Errorf("it has %d", info.State.Msgs)
		}
		return err
	})
}
