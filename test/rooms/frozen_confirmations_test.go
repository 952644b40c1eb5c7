package rooms

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// pauseMeter runs senders, and keeps the longest time that each has waited for a confirmation.
type pauseMeter struct {
	t       *testing.T
	ctx     context.Context
	running sync.WaitGroup

	mu        sync.Mutex
	longest   map[string]time.Duration
	confirmed map[string]int
	endedAt   time.Time // waiting after this time does not count; zero while the measurement runs
}

// end stops the measurement. Messages that are in flight must still be confirmed.
func (m *pauseMeter) end() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.endedAt = time.Now()
}

// run calls send every interval with a new text, until the meter's context ends.
func (m *pauseMeter) run(name string, interval time.Duration, send func(text string) error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.confirmed[name] = 0
	m.running.Go(func() {
		for n := 0; m.ctx.Err() == nil; n++ {
			began := time.Now()
			if err := send(fmt.Sprintf("%s/%d", name, n)); err != nil {
				m.t.Errorf("%s: %v", name, err)
				return
			}
			m.mu.Lock()
			m.longest[name] = max(m.longest[name], cmp.Or(m.endedAt, time.Now()).Sub(began))
			m.confirmed[name] = n + 1
			m.mu.Unlock()
			cluster.Wait(m.ctx, interval)
		}
	})
}

// TestConfirmationsWithAFrozenNode freezes a node that does not lead a durable room, or only its
// membership service. Every kind of sender must go on within 3 s, and nothing is stored twice or
// lost. It prints the longest pause of each, and needs a quiet machine.
func TestConfirmationsWithAFrozenNode(t *testing.T) {
	tier.Long(t, tier.Timed)
	w := newWorld(t, cluster.Options{Quiet: true})
	w.WriteAdminSeed(w.Admin)
	for _, frozen := range []struct {
		name     string
		services []cluster.Service
	}{{"membership", []cluster.Service{cluster.Membership}}, {"node", nil}} {
		t.Run(frozen.name, func(t *testing.T) { (&world{w.In(t)}).confirmsWhileFrozen(t, frozen.name, frozen.services) })
	}
}

func (w *world) confirmsWhileFrozen(t *testing.T, name string, services []cluster.Service) {
	const frozenFor, maxPause = 20 * time.Second, 3 * time.Second
	w.WaitHealthy(time.Minute)
	born, grown := bus.RoomID(name+"-born"), bus.RoomID(name+"-grown")
	w.mustRun(t, "room", "create", string(born), "--durable")
	w.mustRun(t, "room", "create", string(grown))
	w.mustRun(t, "room", "set", string(grown), "--durable")
	var hook struct{ Secret string }
	noError(t, json.Unmarshal([]byte(w.mustRun(t, "hook", "create", string(born), "--name", "probe", "--json")), &hook))
	system := w.Sys()
	leaders := []int{w.roomLeader(t, born), w.roomLeader(t, grown)}
	victim := slices.DeleteFunc(w.Nodes(), func(i int) bool { return slices.Contains(leaders, i) })[0]
	healthy := victim%3 + 1
	users, err := team.UsersLeader(t.Context(), w.Cluster)
	noError(t, err)
	nonces, err := team.StreamLeader(t.Context(), w.Cluster, stream.Name(stream.Nonces))
	noError(t, err)
	t.Logf("n%d freezes; the rooms' leaders are %v, that of the users is n%d, and of the nonces n%d", victim, leaders, users, nonces)
	// A new program signs a request first, which waits for an election in these streams.
	const oneShot = "room pub TEXT, with its login"
	loginWaits := services == nil && (victim == users || victim == nonces)

	ctx, stop := context.WithCancel(t.Context())
	m := &pauseMeter{t: t, ctx: ctx, longest: map[string]time.Duration{}, confirmed: map[string]int{}}
	defer func() { stop(); m.running.Wait() }()
	senders := 0
	sdkOn := func(node int, id bus.RoomID) func(string) error {
		senders++
		p := w.addMember(id, strconv.Itoa(senders), bus.Writer)
		var conn *sdk.Conn
		cluster.WaitReady(t, time.Minute, "a connection to "+w.Node(node), func() error {
			conn = w.Connect(t, p, nil)
			if on := w.OpenConnections(system, p); len(on) != 1 || !strings.HasPrefix(on[0], w.Node(node)+"/") {
				conn.Close()
				return fmt.Errorf("connected to %v", on)
			}
			return nil
		})
		room, err := conn.Room(timeoutContext(t), id)
		noError(t, err)
		return func(text string) error { _, err := room.Publish(timeoutContext(t), "text", []byte(text)); return err }
	}
	const slow, fast = 1100 * time.Millisecond, 20 * time.Millisecond // only fast senders have a publish stream
	for where, node := range map[string]int{"a healthy node": healthy, "the frozen node": victim} {
		m.run("SDK, subjects, on "+where, slow, sdkOn(node, born))
		m.run("SDK, publish stream, on "+where, fast, sdkOn(node, born))
		m.run("SDK, room that was plain, on "+where, 5*fast, sdkOn(node, grown))
	}
	m.run("room pub -", 5*fast, w.pubFromStdin(t, born))
	m.run(oneShot, slow, func(text string) error {
		if out, err := w.CLICommand(nil, "room", "pub", string(born), text).CombinedOutput(); err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	})
	m.run("webhook, on a healthy node", 5*fast, func(text string) error {
		r, _ := http.NewRequestWithContext(timeoutContext(t), http.MethodPost, w.APIURL(healthy)+"/hooks/"+hook.Secret,
			strings.NewReader(text))
		resp, err := w.API(healthy, nil).RoundTrip(r)
		if err == nil && resp.Status != http.StatusOK {
			err = fmt.Errorf("%s, %v", resp, resp.Header)
		}
		return err
	})
	cluster.WaitReady(t, time.Minute, "every sender to have begun", func() error {
		m.mu.Lock()
		defer m.mu.Unlock()
		for name, n := range m.confirmed {
			if n < 3 {
				return fmt.Errorf("%s has %d confirmations", name, n)
			}
		}
		clear(m.longest)
		return nil
	})

	w.Pause(victim, services...)
	cluster.Wait(t.Context(), frozenFor)
	m.end() // a server that thaws calls elections, in which a room has no leader
	w.Resume(victim, services...)
	stop()
	m.running.Wait()

	w.WaitHealthy(time.Minute)
	times := map[string]int{}
	for _, id := range []bus.RoomID{born, grown} {
		stored, err := w.history(t, id)
		noError(t, err)
		for _, text := range stored {
			times[text]++
		}
	}
	var names []string
	for name := range m.confirmed {
		names = append(names, name)
	}
	slices.Sort(names)
	for _, name := range names {
		t.Logf("%-45s longest pause %6s, %4d confirmed", name, m.longest[name].Round(10*time.Millisecond), m.confirmed[name])
		if m.longest[name] > maxPause && (name != oneShot || !loginWaits) {
			t.Errorf("%s has paused for more than %s", name, maxPause)
		}
		for n := range m.confirmed[name] {
			if text := fmt.Sprintf("%s/%d", name, n); times[text] != 1 {
				t.Errorf("%q is stored %d times", text, times[text])
			}
		}
	}
}

// roomLeader returns the node that leads the stream of a room.
func (w *world) roomLeader(t *testing.T, id bus.RoomID) (node int) {
	cluster.WaitReady(t, time.Minute, "a leader of "+string(id), func() error {
		var jsz sys.Jsz
		raw, err := w.Monitor(t.Context(), 1, "/jsz?accounts=true&streams=true")
		if err == nil {
			err = json.Unmarshal(raw, &jsz)
		}
		for _, account := range jsz.Accounts {
			for _, s := range account.Streams {
				if s.Name == protocol.RoomStream(id) {
					node, err = strconv.Atoi(strings.TrimPrefix(s.Cluster.Leader, "n"))
					return err
				}
			}
		}
		return fmt.Errorf("no such stream: %w", err)
	})
	return node
}

// pubFromStdin starts room pub, and returns a function that sends one line and waits for its
// sequence number.
func (w *world) pubFromStdin(t *testing.T, id bus.RoomID) func(string) error {
	cmd := w.CLICommand(nil, "room", "pub", string(id), "-")
	in, err := cmd.StdinPipe()
	noError(t, err)
	out, err := cmd.StdoutPipe()
	noError(t, err)
	noError(t, cmd.Start())
	t.Cleanup(func() { _ = in.Close(); _ = cmd.Wait() })
	sequences := bufio.NewReader(out)
	return func(text string) error {
		_, err := io.WriteString(in, text+"\n")
		if err == nil {
			_, err = sequences.ReadString('\n')
		}
		return err
	}
}
