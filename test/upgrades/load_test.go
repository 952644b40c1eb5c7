package upgrades

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// maxOutage is the longest time for which a node's restart may stall the cluster. In a timed run
// it is shorter than a lease.
var maxOutage = tier.Limit(8*time.Second, cluster.Patience)

// keepUsing makes people log in, an admin change a room, a program of the older release store
// and read messages, and one of this build store enough for a line. stop returns the longest
// time without a login, a change or a message. Any refusal, and any lost or doubled message,
// fails the test.
func keepUsing(t *testing.T, w *team.World, old string, sender *team.Person, restarting *atomic.Int64) (stop func() time.Duration) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	api := w.SDK(t, w.Admin)
	next := 0
	logins := keepRepeating(ctx, t, "a login", func() error {
		if next++; restarting.Load() == int64(1+next%3) {
			next++
		}
		if v, err := w.TryLogin(1+next%3, w.Admin); v != team.LoginAccepted && restarting.Load() != int64(1+next%3) {
			return fmt.Errorf("%s: %w", v, err)
		}
		return nil
	})
	describe := func(ctx context.Context, text string) error {
		bound, done := context.WithTimeout(ctx, 20*time.Second)
		defer done()
		_, err := api.PatchRoom(bound, "plain", bus.RoomPatch{Description: &text})
		return err
	}
	changes := 0
	changed := keepRepeating(ctx, t, "a change", func() error {
		changes++
		return describe(ctx, fmt.Sprint("change ", changes))
	})
	room, last := w.OpenRoom(t, sender, "counted"), uint64(0)
	counted := keepRepeating(ctx, t, "a message", func() error {
		for range 8 {
			seq, err := room.Publish(t.Context(), "n", nil)
			if err != nil || (last != 0 && seq != last+1) { // nobody else writes here
				return errors.Join(fmt.Errorf("number %d follows %d", seq, last), err)
			}
			last = seq
		}
		return nil
	})
	was := w.Bin
	w.Bin = old
	check := w.CLICommand(nil, "check", "--duration", "30m", "--rate", "50", "--max-gap", "30s", "--json")
	w.Bin = was
	var output, complained bytes.Buffer
	check.Stdout, check.Stderr = &output, &complained
	if err := check.Start(); err != nil {
		t.Fatal(err)
	}
	waitForCheckToSend(t, w)
	return func() time.Duration {
		t.Helper()
		cancel()
		longest := max(logins(), changed(), counted())
		if err := describe(t.Context(), ""); err != nil {
			t.Error(err)
		}
		_ = check.Process.Signal(os.Interrupt) // Wait tells if it has ended before
		err := check.Wait()
		var exit *exec.ExitError
		if err != nil && !errors.As(err, &exit) {
			t.Fatal(err)
		}
		var r struct {
			Status       string
			Sent, Stored int
			Nodes        []struct {
				Lost, Duplicated, Reordered int
				Gap                         float64 `json:"longest_gap_ms"`
			}
		}
		if err := json.Unmarshal(output.Bytes(), &r); err != nil || r.Sent == 0 || r.Sent != r.Stored || r.Status == "critical" ||
			len(r.Nodes) != 3 {
			t.Errorf("a program of the older release: %v\n%s%s", err, output.Bytes(), complained.Bytes())
		}
		for _, n := range r.Nodes {
			if n.Lost+n.Duplicated+n.Reordered != 0 {
				t.Errorf("messages: %+v", n)
			}
			longest = max(longest, time.Duration(n.Gap)*time.Millisecond)
		}
		return longest
	}
}

// waitForCheckToSend waits until unibusctl check has stored a message. Before that it gives up if a node stops.
func waitForCheckToSend(t *testing.T, w *team.World) {
	t.Helper()
	monitor, err := sys.NewMonitor(w.MonitorURL(1))
	if err != nil {
		t.Fatal(err)
	}
	cluster.WaitFor(t, time.Minute, "the first message of unibusctl check", func() error {
		jsz, err := monitor.JszStreams(t.Context())
		for name, state := range jsz.Replicas() {
			if strings.HasPrefix(name, "ROOM_check-") && state.Messages > 0 { // an earlier check has emptied its room
				return nil
			}
		}
		return errors.Join(errors.New("no such message"), err)
	})
}

// keepRepeating repeats an action every 200 ms until ctx ends. The returned function waits for
// that, and returns the longest time without a success. If the answer is lost, such as
// that of a node that stops, the action is repeated at once, as a person would.
func keepRepeating(ctx context.Context, t *testing.T, what string, do func() error) (longest func() time.Duration) {
	result := make(chan time.Duration, 1)
	go func() {
		tick := time.NewTicker(200 * time.Millisecond)
		defer tick.Stop()
		most, last := time.Duration(0), time.Now()
		for {
			err := do()
			if ctx.Err() != nil {
				t.Logf("longest time without %s: %s", what, most.Round(time.Millisecond))
				result <- most
				return
			}
			switch {
			case err == nil:
				most, last = max(most, time.Since(last)), time.Now()
			case bus.CodeOf(err) == bus.Unavailable && time.Since(last) < maxOutage:
				continue
			default:
				t.Errorf("%s fails, %s after the last one: %v", what, time.Since(last), err)
				last = time.Now()
			}
			select {
			case <-ctx.Done():
			case <-tick.C:
			}
		}
	}()
	return func() time.Duration { return <-result }
}
