package rooms

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// receiveCounter counts how often one subscriber has received each text. Texts have no spaces.
type receiveCounter struct {
	name   string
	mu     sync.Mutex
	counts map[string]int
}

func newReceiveCounter(name string) *receiveCounter {
	return &receiveCounter{name: name, counts: map[string]int{}}
}

func (c *receiveCounter) record(text string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.counts[text]++
}

// mismatches returns what was not heard exactly once. Some texts may be heard again.
func (c *receiveCounter) mismatches(sent, again []string) (wrong []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, text := range sent {
		if n := c.counts[text]; n != 1 && (n == 0 || !slices.Contains(again, text)) {
			wrong = append(wrong, fmt.Sprintf("%s %d times", text, n))
		}
	}
	return wrong
}

// sentLog has all texts that were sent.
type sentLog struct {
	mu    sync.Mutex
	texts []string
}

func (s *sentLog) add(text string) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.texts = append(s.texts, text)
	return len(s.texts)
}

func (s *sentLog) all() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.texts[:len(s.texts):len(s.texts)]
}

// TestPlainRoomBecomesDurableUnderLoad makes a plain room durable while 20 clients publish a hundred messages
// a second to it. Two clients are from the last release. Each client must receive each message once and stay
// connected. Messages of clients that start afterwards must be stored or rejected.
func TestPlainRoomBecomesDurableUnderLoad(t *testing.T) {
	tier.Slow(t, tier.Heavy)
	t.Parallel()
	w := newWorld(t, cluster.Options{})
	const people, room = 18, bus.RoomID("grown")
	w.WriteAdminSeed(w.Admin)
	w.AddRoom(room, w.Admin, bus.RoomOptions{Description: "plain"})
	fresh, reader := w.AddUser("fresh"), w.AddUser("fresh-reader")
	w.Join(room, fresh, bus.Writer)
	w.Join(room, reader, bus.Reader)
	ctx, stop := context.WithCancel(t.Context())
	var sent, late sentLog
	// A sender resends a message whose ack is late, and subscriptions that began in the plain room receive each attempt.
	publish := func(r *sdk.Room, text string) (uint64, error) {
		begun := time.Now()
		seq, err := r.Publish(timeoutContext(t), "text", []byte(text))
		if took := time.Since(begun); took > time.Second && seq != 0 {
			t.Logf("%s is stored after %s", text, took)
			late.add(text)
		}
		sent.add(text)
		return seq, err
	}
	var tallies []*receiveCounter
	var down atomic.Int64
	var publishing sync.WaitGroup
	defer func() { stop(); publishing.Wait() }()

	old := func(args ...string) (p *team.Person, start func(), in *os.File, out *bufio.Scanner) {
		p = w.AddUser(fmt.Sprintf("former-%d", len(args)))
		w.Join(room, p, bus.Writer)
		cmd := w.CLICommand(w.CLIEnv(p.SeedFile(t)), args...)
		cmd.Path = filepath.Join(cluster.Released(t, cluster.Release12b), "unibusctl")
		read, in, err := os.Pipe()
		noError(t, err)
		cmd.Stdin = read
		lines, err := cmd.StdoutPipe()
		noError(t, err)
		return p, func() {
			noError(t, cmd.Start())
			t.Cleanup(func() {
				_ = in.Close()
				_ = cmd.Process.Signal(os.Interrupt)
				_ = cmd.Wait()
			})
		}, in, bufio.NewScanner(lines)
	}
	_, listen, _, lines := old("room", "sub", string(room))
	_, speak, in, _ := old("room", "pub", string(room), "-")
	former := newReceiveCounter("room sub of " + cluster.Release12b)
	tallies = append(tallies, former)
	listen()
	speak()
	go func() {
		for lines.Scan() {
			words := strings.Fields(lines.Text())
			former.record(words[len(words)-1])
		}
	}()

	for n := range people {
		p := w.AddUser(fmt.Sprintf("grown-%d", n))
		w.Join(room, p, bus.Writer)
		conn := w.Connect(t, p, func(cfg *sdk.DialConfig) {
			cfg.OnStatus = func(s sdk.Status) {
				if s != sdk.Connected && s != sdk.Closed {
					down.Add(1)
				}
			}
		})
		r, err := conn.Room(timeoutContext(t), room)
		noError(t, err)
		received := newReceiveCounter(p.Name)
		tallies = append(tallies, received)
		_, err = r.Subscribe(timeoutContext(t), sdk.SubscribeOptions{}, func(m sdk.Message) { received.record(string(m.Data)) })
		noError(t, err)
		noError(t, conn.Flush(timeoutContext(t)))
		publishing.Go(func() {
			for i := 0; ctx.Err() == nil; i++ {
				select {
				case <-ctx.Done():
					return
				case <-time.After((people + 1) * 10 * time.Millisecond):
				}
				text := fmt.Sprintf("%s/%d", p.Name, i)
				if _, err := publish(r, text); err != nil {
					t.Errorf("%s: %v", text, err)
				}
			}
		})
	}
	cluster.WaitFor(t, time.Minute, "the old program hears the room", func() error {
		former.mu.Lock()
		defer former.mu.Unlock()
		if len(former.counts) == 0 {
			return fmt.Errorf("nothing yet")
		}
		return nil
	})
	more := func(n int) {
		t.Helper()
		from := len(sent.all())
		cluster.WaitFor(t, time.Minute, "people talk", func() error {
			if now := len(sent.all()); now < from+n {
				return fmt.Errorf("%d messages", now-from)
			}
			return nil
		})
	}
	more(2 * people)
	before := len(sent.all()) // the old program may have begun after some of them
	publishing.Go(func() {
		for i := 0; ctx.Err() == nil; i++ {
			text := fmt.Sprintf("former/%d", i)
			if _, err := fmt.Fprintln(in, text); err != nil {
				t.Errorf("%s: %v", text, err)
				return
			}
			sent.add(text)
			select {
			case <-ctx.Done():
			case <-time.After((people + 1) * 10 * time.Millisecond):
			}
		}
	})
	more(100)
	began := time.Now()
	if r := w.CLI("room", "set", string(room), "--durable"); r.Code != 0 || !strings.Contains(r.Stderr, "go on as in a plain room") {
		t.Fatalf("exit %d: %s%s", r.Code, r.Stdout, r.Stderr)
	}
	t.Logf("durable after %s and %d messages", time.Since(began).Round(time.Millisecond), len(sent.all()))

	enter := func(p *team.Person) *sdk.Room { // 20 clients may be connecting again
		conn, err := sdk.Dial(timeoutContext(t),
			sdk.DialConfig{
				URLs: strings.Split(w.URLs(w.NATSURL), ","), TLS: w.TLSConfig, Identity: p, Name: p.Name,
				API: w.SDK(t, p),
			})
		noError(t, err)
		t.Cleanup(conn.Close)
		r, err := conn.Room(timeoutContext(t), room)
		noError(t, err)
		return r
	}
	r := enter(fresh)
	if !r.Durable() {
		t.Fatal("a program that starts afterwards finds a plain room")
	}
	since, later := len(sent.all()), newReceiveCounter("a program that starts afterwards")
	_, err := r.Subscribe(timeoutContext(t), sdk.SubscribeOptions{From: sdk.FromStart()}, func(m sdk.Message) { later.record(string(m.Data)) })
	noError(t, err)
	for i := range 50 {
		text := fmt.Sprintf("fresh/%d", i)
		if seq, err := publish(r, text); err != nil || seq == 0 {
			t.Errorf("%s is stored as %d: %v", text, seq, err)
		}
	}
	if _, err := enter(reader).Publish(timeoutContext(t), "text", []byte("no")); bus.CodeOf(err) != bus.Forbidden {
		t.Errorf("a reader's message: %v", err)
	}
	more(200)
	stop()
	publishing.Wait()

	all := sent.all()
	hears := func(who *receiveCounter, sent, again []string) {
		cluster.WaitFor(t, time.Minute, who.name+" hears each message once", func() error {
			if wrong := who.mismatches(sent, again); len(wrong) > 0 {
				return fmt.Errorf("%d of %d: %.200q", len(wrong), len(sent), wrong)
			}
			return nil
		})
	}
	for _, who := range tallies {
		hears(who, all[before:], late.all())
	}
	hears(later, all[since:], nil)
	if n := down.Load(); n > 0 {
		t.Errorf("connections were lost %d times", n)
	}
	if r := w.CLI("room", "set", string(room), "--durable", "--max-bytes", "64MiB"); r.Code != 0 {
		t.Errorf("more space: %s", r.Stderr)
	}
}

// testRoomMoveCopiesMembers copies the members and the description of a room to an encrypted room. Subscribers
// of the old room are notified, and the command is idempotent. Only permanent roles are copied.
func (w *world) testRoomMoveCopiesMembers(t *testing.T) {
	w.WriteAdminSeed(w.Admin)
	w.AddRoom("crew", w.Admin, bus.RoomOptions{Description: "who sails"})
	mate, guest := w.AddUser("mate"), w.AddUser("guest")
	w.Join("crew", mate, bus.Writer)
	w.Join("crew", guest, bus.Reader)
	passer := w.AddUser("passer")
	w.AddRoom("watch", w.Admin, bus.RoomOptions{})
	w.Join("watch", passer, bus.Reader)
	for _, args := range [][]string{
		{"set", "crew", "--grant-to", "watch"},
		{"add", "crew", "guest", "--role", "writer", "--expires", "1h"},
	} {
		if r := w.CLI(append([]string{"room"}, args...)...); r.Code != 0 {
			t.Fatalf("%v: %+v", args, r)
		}
	}
	if c := w.API(1, passer).Want(t, 200, "POST", "/v1/requests",
		jsonObject{"room": "crew", "role": "writer", "seconds": 3600}).Change(t); !strings.HasPrefix(c.What, "passer is now writer") {
		t.Fatal(c.What)
	}
	received := newReceiveCounter("a member of the old room")
	_, err := w.OpenRoom(t, guest, "crew").Subscribe(timeoutContext(t), sdk.SubscribeOptions{}, func(m sdk.Message) { received.record(m.Topic) })
	noError(t, err)
	for _, args := range [][]string{{"create", "vault", "--durable", "--encrypted"}, {"move", "crew", "vault"}, {"move", "crew", "vault"}} {
		if r := w.CLI(append([]string{"room"}, args...)...); r.Code != 0 {
			t.Fatalf("%v: exit %d: %s%s", args, r.Code, r.Stdout, r.Stderr)
		}
	}
	cluster.WaitFor(t, 20*time.Second, "the sign", func() error {
		now := w.View.State()
		old, _, _ := now.Room("crew")
		vault, _, _ := now.Room("vault")
		m, _, _ := now.Membership("vault", mate.Key())
		g, _, _ := now.Membership("vault", guest.Key())
		if old.Description != "moved to room vault: who sails" || vault.Description != "who sails" ||
			m.Role != bus.Writer || m.Status != bus.Present || g.Role != bus.Reader || g.ExpiresAt != nil {
			return fmt.Errorf("%q, %q, %+v, %+v", old.Description, vault.Description, m, g)
		}
		if p, _, there := now.Membership("vault", passer.Key()); there {
			return fmt.Errorf("access through another room outlives it: %+v", p)
		}
		if wrong := received.mismatches([]string{"moved"}, nil); len(wrong) > 0 {
			return fmt.Errorf("heard: %v", wrong)
		}
		return nil
	})
}
