package rooms

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// TestSDK changes the access of users whose programs are connected with bus/client.
func TestSDK(t *testing.T) {
	tier.Quick(t, tier.Timed)
	t.Parallel()
	w := newWorld(t, cluster.Options{Long: true})
	w.WriteAdminSeed(w.Admin)
	t.Run("joining rooms keeps connection", w.testJoiningRoomsKeepsConnection)
	t.Run("room move copies members", w.testRoomMoveCopiesMembers)
	t.Run("new room is usable when notified", w.testNewRoomIsUsableWhenNotified)
	t.Run("slow handler loses no messages", w.testSlowHandlerLosesNoMessages)
	t.Run("removal keeps other rooms", w.testRemovalKeepsOtherRooms)
	t.Run("suspended client waits for resume", w.testSuspendedClientWaitsForResume)
	t.Run("revoked client gives up", w.testRevokedClientGivesUp)
	t.Run("examples run", w.testExamplesRun)
	t.Run("publish survives server kill", w.testPublishSurvivesServerKill)
}

// testJoiningRoomsKeepsConnection adds connected users to rooms while they receive the messages of another
// room. Nobody may lose the connection or a message, or get a message twice. In a timed
// run the new room must be usable within a second.
func (w *world) testJoiningRoomsKeepsConnection(t *testing.T) {
	adds, people, percentile, every := 40, 8, 95, 5*time.Millisecond // 40 adds have no 99th percentile
	if cluster.Full {
		adds, people, percentile, every = 1000, 25, 99, 2*time.Millisecond
	}
	speaker := w.AddUser("speaker")
	w.AddRoom("all", speaker, bus.RoomOptions{})
	type listener struct {
		p    *team.Person
		conn *sdk.Conn
		down atomic.Int64

		mu    sync.Mutex
		heard []uint64
	}
	var all []*listener
	for n := range people {
		l := &listener{p: w.AddUser(fmt.Sprintf("listener-%d", n))}
		w.Join("all", l.p, bus.Writer)
		l.conn = w.Connect(t, l.p, func(cfg *sdk.DialConfig) {
			cfg.OnStatus = func(s sdk.Status) {
				if s != sdk.Connected && s != sdk.Closed {
					l.down.Add(1)
				}
			}
		})
		if _, err := l.conn.Subscribe("all", func(m sdk.Message) {
			if m.Sender != speaker.Key() || m.Topic != "count" {
				return
			}
			l.mu.Lock()
			defer l.mu.Unlock()
			l.heard = append(l.heard, binary.BigEndian.Uint64(m.Data))
		}); err != nil {
			t.Fatal(err)
		}
		noError(t, l.conn.Flush(t.Context()))
		all = append(all, l)
	}
	sender := w.Connect(t, speaker, nil)
	var owners []*team.Person // a user may be in at most 500 rooms
	for n := range (adds + 399) / 400 {
		owners = append(owners, w.AddUser(fmt.Sprintf("founder-%d", n)))
	}
	var sent atomic.Uint64
	stop, speaking := make(chan struct{}), sync.WaitGroup{}
	speaking.Go(func() {
		for tick := time.NewTicker(every); ; {
			select {
			case <-stop:
				tick.Stop()
				return
			case <-tick.C:
				n := sent.Add(1)
				if err := sender.Publish(t.Context(), "all", "count", binary.BigEndian.AppendUint64(nil, n)); err != nil {
					t.Errorf("message %d: %v", n, err)
					return
				}
			}
		}
	})
	quiet := sync.OnceFunc(func() { close(stop); speaking.Wait() })
	defer quiet()
	add := func(n int) time.Duration {
		l := all[n%len(all)]
		room := bus.RoomID(fmt.Sprintf("wide-%d", n))
		w.AddRoom(room, owners[n/400], bus.RoomOptions{})
		got := make(chan struct{}, 1)
		sub, err := l.conn.Subscribe(room, func(m sdk.Message) {
			if m.Sender == l.p.Key() {
				select {
				case got <- struct{}{}:
				default:
				}
			}
		})
		if err != nil {
			t.Fatal(err)
		}
		w.Join(room, l.p, bus.Writer)
		began := time.Now()
		for done := false; !done; {
			noError(t, l.conn.Publish(t.Context(), room, "hello", nil))
			select {
			case <-got:
				done = true
			case <-time.After(5 * time.Millisecond):
			}
			if time.Since(began) > cluster.Patience {
				t.Fatalf("%s is deaf and dumb in %s", l.p.Name, room)
			}
		}
		defer sub.Unsubscribe()
		return time.Since(began)
	}
	var took []time.Duration
	for n := range adds {
		took = append(took, add(n))
	}
	slices.Sort(took)
	slow := took[len(took)*percentile/100]
	t.Logf("%d adds: a new room is usable after p50 %s, p%d %s, at most %s; %d messages to %d people until now", adds,
		took[len(took)/2].Round(time.Millisecond), percentile, slow.Round(time.Millisecond),
		took[len(took)-1].Round(time.Millisecond), sent.Load(), people)
	if tier.IsTimed() && slow > time.Second {
		t.Errorf("p%d is %s, want at most 1 s", percentile, slow)
	}
	quiet()
	noError(t, sender.Flush(t.Context()))
	for _, l := range all {
		cluster.WaitFor(t, 5*time.Second, l.p.Name+" to have heard all", func() error {
			l.mu.Lock()
			defer l.mu.Unlock()
			if n := len(l.heard); n == 0 || l.heard[n-1] != sent.Load() {
				return fmt.Errorf("heard %d", n)
			}
			return nil
		})
		l.mu.Lock()
		for i, n := range l.heard {
			if i > 0 && n != l.heard[i-1]+1 {
				t.Errorf("%s heard %d after %d", l.p.Name, n, l.heard[i-1])
			}
		}
		l.mu.Unlock()
		if n := l.down.Load(); n > 0 {
			t.Errorf("%s lost the connection %d times", l.p.Name, n)
		}
		cluster.WaitFor(t, 5*time.Second, l.p.Name+" to know the rooms", func() error {
			if got := len(l.conn.Rooms()); got != 1+adds/people {
				return fmt.Errorf("in %d rooms", got)
			}
			return nil
		})
	}
	if n := w.Metric(cluster.Authcallout, `unibus_enforce_kicks_total`); n != 0 {
		t.Errorf("%v connections were closed", n)
	}
	w.WantNoSweepFindings()
}

func noError(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// testNewRoomIsUsableWhenNotified adds a user to one room after another. The program of this user
// subscribes to each new room, and sends one message, as soon as it is notified. Both
// must work at once.
//
// Another part of the program subscribes and unsubscribes all the time, also while the
// client changes its connection. It must receive each message that it sends.
func (w *world) testNewRoomIsUsableWhenNotified(t *testing.T) {
	adds := 12
	if cluster.Full {
		adds = 100
	}
	owner, p := w.AddUser("t-owner"), w.AddUser("t-told")
	w.AddRoom("t-all", owner, bus.RoomOptions{})
	w.Join("t-all", p, bus.Writer)
	received, notified := make(chan bus.RoomID, 2*adds), make(chan []bus.RoomGrant, 2*adds)
	conn := w.Connect(t, p, func(cfg *sdk.DialConfig) { cfg.OnRooms = func(g []bus.RoomGrant) { notified <- g } })
	stop, program := make(chan struct{}), sync.WaitGroup{}
	defer func() { close(stop); program.Wait() }()
	program.Go(func() {
		known := map[bus.RoomID]bool{"t-all": true}
		for {
			select {
			case <-stop:
				return
			case grants := <-notified:
				for _, g := range grants {
					if known[g.Room] {
						continue
					}
					known[g.Room] = true
					if _, err := conn.Subscribe(g.Room, func(m sdk.Message) { received <- m.Room }); err != nil {
						t.Error(err)
					}
					if err := conn.Publish(t.Context(), g.Room, "once", nil); err != nil {
						t.Error(err)
					}
				}
			}
		}
	})
	program.Go(func() {
		var made []*sdk.Subscription // kept for a while, so that they live through changes of the connection
		for n := 0; ; n++ {
			select {
			case <-stop:
				return
			case <-time.After(2 * time.Millisecond):
			}
			got, id := make(chan struct{}), fmt.Sprint("n", n)
			once := sync.OnceFunc(func() { close(got) })
			sub, err := conn.Subscribe("t-all", func(m sdk.Message) {
				if m.Topic == id {
					once()
				}
			})
			if err == nil {
				err = conn.Publish(t.Context(), "t-all", id, nil)
			}
			if err != nil {
				t.Error(err)
				return
			}
			select {
			case <-got:
			case <-time.After(cluster.Patience):
				t.Errorf("subscription %d is deaf", n)
			}
			if made = append(made, sub); len(made) > 200 {
				made[0].Unsubscribe()
				made = made[1:]
			}
		}
	})
	for n := range adds {
		room := bus.RoomID(fmt.Sprintf("told-%d", n))
		w.AddRoom(room, owner, bus.RoomOptions{})
		w.Join(room, p, bus.Writer)
		select {
		case r := <-received:
			if r != room {
				t.Errorf("heard %s, want %s", r, room)
			}
		case <-time.After(cluster.Patience):
			t.Fatalf("nothing is heard in %s; known are %v", room, conn.Rooms())
		}
	}
}

// testSlowHandlerLosesNoMessages adds a user to a room while the user's handler still has seconds of
// work. The client must not lose the messages that wait for the handler when it
// changes its connection.
func (w *world) testSlowHandlerLosesNoMessages(t *testing.T) {
	owner, p := w.AddUser("slow-owner"), w.AddUser("slow")
	for _, room := range []bus.RoomID{"slow-1", "slow-2"} {
		w.AddRoom(room, owner, bus.RoomOptions{})
	}
	w.Join("slow-1", p, bus.Reader)
	conn, sender := w.Connect(t, p, nil), w.Connect(t, owner, nil)
	const messages, each = 400, 10 * time.Millisecond
	received, reached := make(chan byte, 2*messages), make(chan struct{}, 100)
	if _, err := conn.Subscribe("slow-1", func(m sdk.Message) {
		if m.Topic == "interest" {
			reached <- struct{}{}
			return
		}
		<-time.After(each)
		received <- m.Data[0]
	}); err != nil {
		t.Fatal(err)
	}
	noError(t, conn.Flush(t.Context()))
	cluster.WaitReady(t, 5*time.Second, "interest to reach the other node", func() error {
		noError(t, sender.Publish(t.Context(), "slow-1", "interest", nil))
		select {
		case <-reached:
			return nil
		case <-time.After(100 * time.Millisecond):
			return errors.New("nothing is heard")
		}
	})
	for n := range messages / 2 {
		noError(t, sender.Publish(t.Context(), "slow-1", "x", []byte{byte(n)}))
	}
	noError(t, sender.Flush(t.Context()))
	w.Join("slow-2", p, bus.Reader)
	for n := messages / 2; n < messages; n++ {
		noError(t, sender.Publish(t.Context(), "slow-1", "x", []byte{byte(n)}))
		<-time.After(time.Millisecond)
	}
	for n := range messages {
		select {
		case got := <-received:
			if got != byte(n) {
				t.Fatalf("heard %d, want %d", got, byte(n))
			}
		case <-time.After(cluster.Patience):
			t.Fatalf("message %d is lost", n)
		}
	}
	cluster.WaitFor(t, 10*time.Second, "the second room to be known", func() error {
		if n := len(conn.Rooms()); n != 2 {
			return fmt.Errorf("%d rooms", n)
		}
		return nil
	})
}

// testRemovalKeepsOtherRooms removes a user from one of two rooms. The SDK must still receive the
// other room. A stock client must lose its connection and its subscription.
func (w *world) testRemovalKeepsOtherRooms(t *testing.T) {
	owner, p := w.AddUser("r-owner"), w.AddUser("r-removed")
	for _, room := range []bus.RoomID{"r-kept", "r-lost"} {
		w.AddRoom(room, owner, bus.RoomOptions{})
		w.Join(room, p, bus.Writer)
	}
	received := map[bus.RoomID]chan struct{}{"r-kept": make(chan struct{}, 1000), "r-lost": make(chan struct{}, 1000)}
	rooms := make(chan []bus.RoomGrant, 64)
	conn := w.Connect(t, p, func(cfg *sdk.DialConfig) { cfg.OnRooms = func(g []bus.RoomGrant) { rooms <- g } })
	for room := range received {
		if _, err := conn.Subscribe(room, func(m sdk.Message) { received[m.Room] <- struct{}{} }); err != nil {
			t.Fatal(err)
		}
	}
	noError(t, conn.Flush(t.Context()))
	sender := w.Connect(t, owner, nil)
	reaches := func(room bus.RoomID) bool {
		noError(t, sender.Publish(t.Context(), room, "x", []byte("x")))
		select {
		case <-received[room]:
			return true
		case <-time.After(300 * time.Millisecond):
			return false
		}
	}
	for room := range received {
		cluster.WaitReady(t, 5*time.Second, "interest to reach the other node", func() error {
			if !reaches(room) {
				return fmt.Errorf("%s is deaf", room)
			}
			return nil
		})
	}
	// This stock client subscribes to the room that the user will lose.
	raw := exec.Command(cluster.NatsCLI(t), "--server", w.NATSURL(1), "--nkey", p.SeedFile(t), "--tlsca", w.CA(),
		"--inbox-prefix", protocol.InboxPrefix(p.Key()), "sub", "room.r-lost.>")
	var printed cluster.Buffer
	raw.Stdout, raw.Stderr = &printed, &printed
	raw.Env = []string{"XDG_CONFIG_HOME=" + t.TempDir()} // the user who runs the tests may have selected a context that is gone
	noError(t, raw.Start())
	t.Cleanup(func() { _ = raw.Process.Kill(); _ = raw.Wait() })
	cluster.WaitFor(t, 10*time.Second, "the stock client to hear", func() error {
		noError(t, sender.Publish(t.Context(), "r-lost", "x", []byte("to the stock client")))
		if !strings.Contains(printed.String(), "to the stock client") {
			return fmt.Errorf("it says %q", printed.String())
		}
		return nil
	})

	if _, err := w.Store.RemoveMember(t.Context(), "r-lost", p.Key()); err != nil {
		t.Fatal(err)
	}
	before := strings.Count(printed.String(), "after the removal")
	cluster.WaitFor(t, 5*time.Second, "the kept room to go on", func() error {
		if !reaches("r-kept") {
			return fmt.Errorf("deaf, %s", conn.Status())
		}
		return nil
	})
	for len(received["r-lost"]) > 0 {
		<-received["r-lost"]
	}
	for range 5 {
		noError(t, sender.Publish(t.Context(), "r-lost", "x", []byte("after the removal")))
	}
	if reaches("r-lost") {
		t.Error("the lost room is heard")
	}
	cluster.WaitFor(t, 10*time.Second, "the stock client to be refused", func() error {
		if !strings.Contains(strings.ToLower(printed.String()), "permissions violation") {
			return fmt.Errorf("it says %q", printed.String())
		}
		return nil
	})
	if n := strings.Count(printed.String(), "after the removal"); n != before {
		t.Errorf("the stock client heard %d messages after the removal", n)
	}
	cluster.WaitFor(t, 5*time.Second, "the rooms to be known", func() error {
		if r := conn.Rooms(); len(r) != 1 || r[0].Room != "r-kept" {
			return fmt.Errorf("%v", r)
		}
		return nil
	})
}

// testSuspendedClientWaitsForResume suspends a user. The program must wait with the status Suspended, and
// connect again after the resume.
func (w *world) testSuspendedClientWaitsForResume(t *testing.T) {
	p := w.AddUser("s-suspended")
	conn := w.Connect(t, p, nil)
	if _, err := w.Store.SuspendUser(t.Context(), p.Key()); err != nil {
		t.Fatal(err)
	}
	status := func(want sdk.Status) {
		t.Helper()
		cluster.WaitFor(t, 15*time.Second, "status "+string(want), func() error {
			if s := conn.Status(); s != want {
				return fmt.Errorf("%s", s)
			}
			return nil
		})
	}
	status(sdk.Suspended)
	ctx, cancel := context.WithTimeout(t.Context(), cluster.Patience)
	defer cancel()
	cfg := sdk.DialConfig{URLs: []string{w.NATSURL(1)}, TLS: w.TLSConfig, Identity: p, Once: true}
	if _, err := sdk.Dial(ctx, cfg); bus.CodeOf(err) != bus.Unauthenticated || !strings.Contains(err.Error(), "is suspended") {
		t.Errorf("a command of somebody suspended: %v", err)
	}
	cluster.Hold(t, time.Second, "it waits", func() error {
		if s := conn.Status(); s != sdk.Suspended {
			return fmt.Errorf("%s", s)
		}
		return nil
	})
	if _, err := w.Store.ResumeUser(t.Context(), p.Key()); err != nil {
		t.Fatal(err)
	}
	status(sdk.Connected)
	ctx, cancel = context.WithTimeout(t.Context(), 5*time.Second) // Dial tries until this timeout, in which one refusal must fit
	defer cancel()
	if _, err := sdk.Dial(ctx, sdk.DialConfig{
		URLs: []string{w.NATSURL(1)}, TLS: w.TLSConfig,
		Identity: team.NewPerson(t, "nobody"),
	}); bus.CodeOf(err) != bus.Unauthenticated {
		t.Errorf("a stranger: %v", err)
	}
}

// testRevokedClientGivesUp revokes connected users. All their programs must be refused. Almost all
// of them must learn that this is final, and give up.
func (w *world) testRevokedClientGivesUp(t *testing.T) {
	const people = 9
	var conns []*sdk.Conn
	for n := range people {
		p := w.AddUser(fmt.Sprintf("v-revoked-%d", n))
		conns = append(conns, w.Connect(t, p, func(cfg *sdk.DialConfig) { cfg.URLs = []string{w.NATSURL(n%3 + 1)} }))
		if _, err := w.Store.RevokeUser(t.Context(), p.Key()); err != nil {
			t.Fatal(err)
		}
	}
	var gaveUp []int
	for n, c := range conns {
		cluster.WaitFor(t, 15*time.Second, "the program to be refused", func() error {
			if s := c.Status(); s != sdk.Revoked && s != sdk.Refused {
				return fmt.Errorf("%s", s)
			}
			return nil
		})
		if c.Status() != sdk.Revoked {
			continue
		}
		gaveUp = append(gaveUp, n)
		if err := c.Publish(t.Context(), "any", "x", nil); bus.CodeOf(err) != bus.Unauthenticated {
			t.Errorf("published: %v", err)
		}
	}
	t.Logf("%d of %d programs gave up: %v", len(gaveUp), people, gaveUp)
	if len(gaveUp) < people-2 { // on a busy machine a program can miss the notice
		t.Errorf("only %v of %d have heard that it is for good", gaveUp, people)
	}
}

// testPublishSurvivesServerKill kills the server of a program that publishes. Publish must wait for
// the next connection.
func (w *world) testPublishSurvivesServerKill(t *testing.T) {
	p := w.AddUser("d-speaker")
	w.AddRoom("d-room", p, bus.RoomOptions{})
	var received atomic.Int64
	conn := w.Connect(t, p, nil)
	if _, err := conn.Subscribe("d-room", func(sdk.Message) { received.Add(1) }); err != nil {
		t.Fatal(err)
	}
	noError(t, conn.Flush(t.Context()))
	w.AddRoom("d-more", p, bus.RoomOptions{}) // the client changes its connection, so that the killed one is not the first
	had := received.Load()
	cluster.WaitFor(t, 5*time.Second, "the new room", func() error {
		noError(t, conn.Publish(t.Context(), "d-more", "x", nil))
		noError(t, conn.Publish(t.Context(), "d-room", "x", nil))
		if len(conn.Rooms()) != 2 || received.Load() == had {
			return fmt.Errorf("rooms %v", conn.Rooms())
		}
		return nil
	})
	for i := range w.Nodes() {
		w.Kill(i+1, cluster.NATS)
		ctx, cancel := context.WithTimeout(t.Context(), cluster.Patience)
		underWay := 0
		for range 50 {
			err := conn.Publish(ctx, "d-room", "x", nil)
			if bus.CodeOf(err) == bus.Unavailable && underWay == 0 { // when the server died
				underWay++
				continue
			}
			noError(t, err)
		}
		noError(t, conn.Flush(ctx))
		cancel()
		w.StartNode(i+1, cluster.NATS)
		w.WaitHealthy(time.Minute)
	}
	before := received.Load()
	noError(t, conn.Publish(t.Context(), "d-room", "x", nil))
	cluster.WaitReady(t, 10*time.Second, "the subscription to be there", func() error {
		if received.Load() == before {
			return fmt.Errorf("deaf, %s", conn.Status())
		}
		return nil
	})
}
