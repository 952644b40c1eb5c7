package rooms

import (
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// durableWorld is a cluster with programs that send and receive in durable rooms while
// nodes fail.
type durableWorld struct {
	*world
	rooms       []bus.RoomID
	publishers  []*publisher
	subscribers []*roomSubscriber
	background  sync.WaitGroup
}

// publisher sends increasing numbers to a room without waiting for each ack.
type publisher struct {
	p           *team.Person
	room        *sdk.Room
	sent        uint64 // number of messages passed to Send
	confirmed   atomic.Uint64
	maxAckNanos atomic.Int64 // the longest wait for an ack
}

// roomSubscriber subscribes to a room and records the numbers of each sender.
type roomSubscriber struct {
	sub        *sdk.RoomSubscription
	handshakes sync.RWMutex // locked while the subscriber must not get back in

	mu         sync.Mutex
	received   map[bus.UserKey][]uint64
	last       time.Time
	longestGap time.Duration // longest time without a message
}

// TestDurableRoomsSurviveNodeFaults sends messages to durable rooms while servers and services are killed,
// paused and stopped, on one node at a time. Each subscriber must receive each message
// once, and the messages of one sender in order.
func TestDurableRoomsSurviveNodeFaults(t *testing.T) {
	tier.Slow(t, tier.Alone) // at full size, two nodes need both processors to catch up before a command gives up
	testDurableRoomFaults(t, 3*time.Minute)
}

// What TestDurableRoomsSurviveNodeFaults checks also holds for ten minutes.
func TestDurableRoomsSurviveTenMinutesOfFaults(t *testing.T) {
	tier.Long(t, tier.Alone, tier.Rotation)
	cluster.RequireFull(t)
	testDurableRoomFaults(t, 10*time.Minute)
}

func testDurableRoomFaults(t *testing.T, fullLength time.Duration) {
	t.Parallel()
	rooms, people, length, every := 2, 3, 30*time.Second, 6*time.Millisecond // every: interval between messages, over all publishers
	if cluster.Full {
		rooms, people, length, every = 10, 20, fullLength, 2*time.Millisecond
	}
	w := newWorld(t, cluster.Options{Long: true})
	d := &durableWorld{world: w}
	d.seed(t, rooms, people)
	speaking, stop := context.WithCancel(t.Context())
	for _, s := range d.publishers {
		d.background.Go(func() { s.publishLoop(t, speaking, every*time.Duration(len(d.publishers))) })
	}
	cluster.WaitFor(t, 30*time.Second, "a line of each speaker", func() error { // the faults make them switch between publish streams and subjects
		if open := d.Metric(cluster.Membership, "unibus_recorder_lines"); int(open) < people {
			return fmt.Errorf("%.0f are open", open)
		}
		return nil
	})
	d.cutOffSubscriber(t)
	d.injectFaults(t, length)
	stop()
	d.background.Wait()
	d.checkDelivery(t)
}

func (d *durableWorld) seed(t *testing.T, rooms, people int) {
	d.WriteAdminSeed(d.Admin)
	for n := range rooms {
		id := bus.RoomID(fmt.Sprintf("d-%d", n))
		d.AddRoom(id, d.Admin, bus.RoomOptions{Durable: true, Retention: bus.Retention{MaxBytes: 256 << 20}})
		d.rooms = append(d.rooms, id)
	}
	for n := range people {
		p := d.AddUser(fmt.Sprintf("speaker-%d", n))
		id := d.rooms[n%rooms]
		d.Join(id, p, bus.Writer)
		d.publishers = append(d.publishers, &publisher{p: p, room: d.OpenRoom(t, p, id)})
		q := d.AddUser(fmt.Sprintf("hearer-%d", n))
		d.Join(id, q, bus.Reader)
		l := &roomSubscriber{received: map[bus.UserKey][]uint64{}}
		room, err := d.Connect(t, q, l.gateHandshakes).Room(t.Context(), id)
		if err != nil {
			t.Fatal(err)
		}
		if l.sub, err = room.Subscribe(t.Context(), sdk.SubscribeOptions{}, l.handleMessage); err != nil {
			t.Fatal(err)
		}
		d.subscribers = append(d.subscribers, l)
	}
}

func (s *roomSubscriber) gateHandshakes(cfg *sdk.DialConfig) {
	cfg.TLS = cfg.TLS.Clone()
	cfg.TLS.VerifyConnection = func(tls.ConnectionState) error {
		s.handshakes.RLock()
		defer s.handshakes.RUnlock()
		return nil
	}
}

// cutOffSubscriber keeps a subscriber away while messages are stored. When a node dies, its subscribers are often back
// before the room stores again, so those faults alone need not leave a gap to repair.
func (d *durableWorld) cutOffSubscriber(t *testing.T) {
	const missed = 20
	subscriber, publisher := d.subscribers[0], d.publishers[0] // of the same room
	subscriber.handshakes.Lock()
	defer subscriber.handshakes.Unlock()
	if r := d.CLI("conn", "kick", "hearer-0", "--yes"); r.Code != 0 {
		t.Errorf("%+v", r)
	}
	want := publisher.confirmed.Load() + missed
	cluster.WaitFor(t, 30*time.Second, "messages that a subscriber misses", func() error {
		if stored := publisher.confirmed.Load(); stored < want {
			return fmt.Errorf("%d of %d are stored", stored, want)
		}
		return nil
	})
}

func (p *publisher) publishLoop(t *testing.T, ctx context.Context, every time.Duration) {
	var answers sync.WaitGroup
	defer answers.Wait()
	tick := time.NewTicker(every)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		p.sent++
		begun := time.Now()
		// The message must be stored even if ctx ends before the answer arrives.
		sending := p.room.PublishAsync(context.WithoutCancel(ctx), sdk.OutgoingMessage{Topic: "n", Data: binary.BigEndian.AppendUint64(nil, p.sent)})
		answers.Go(func() {
			select {
			case <-sending.Done():
			case <-time.After(2 * time.Minute):
				t.Errorf("%s: a message is not stored after 2 min", p.p.Name)
				return
			}
			if _, err := sending.Wait(ctx); err != nil {
				t.Errorf("%s: %v", p.p.Name, err)
				return
			}
			p.confirmed.Add(1)
			took := int64(time.Since(begun))
			for {
				known := p.maxAckNanos.Load()
				if took <= known || p.maxAckNanos.CompareAndSwap(known, took) {
					return
				}
			}
		})
	}
}

func (s *roomSubscriber) handleMessage(m sdk.Message) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	if !s.last.IsZero() {
		s.longestGap = max(s.longestGap, now.Sub(s.last))
	}
	s.last = now
	s.received[m.Sender] = append(s.received[m.Sender], binary.BigEndian.Uint64(m.Data))
}

// injectFaults breaks one node after another, in different ways, until length has passed.
func (d *durableWorld) injectFaults(t *testing.T, length time.Duration) {
	ways := []struct {
		name string
		fail func(i int)
	}{
		{"kill the server", func(i int) {
			d.Kill(i, cluster.NATS)
			cluster.Wait(t.Context(), 2*time.Second)
			d.StartNode(i, cluster.NATS)
		}},
		{"kill membership", func(i int) {
			d.Kill(i, cluster.Membership)
			cluster.Wait(t.Context(), time.Second)
			d.StartNode(i, cluster.Membership)
		}},
		{"pause the server", func(i int) {
			d.Pause(i, cluster.NATS)
			cluster.Wait(t.Context(), 6*time.Second)
			d.Resume(i, cluster.NATS)
		}},
		{"stop the node", func(i int) { d.Term(i); cluster.Wait(t.Context(), time.Second); d.StartNode(i) }},
		{"pause membership", func(i int) {
			d.Pause(i, cluster.Membership)
			cluster.Wait(t.Context(), 4*time.Second)
			d.Resume(i, cluster.Membership)
		}},
		{"kill the node that leads the nonces", func(i int) {
			cluster.WaitReady(t, 30*time.Second, "their leader", func() (err error) {
				i, err = team.StreamLeader(t.Context(), d.Cluster, "KV_UNIBUS_nonces")
				return err
			})
			d.Kill(i)
			if r := d.CLI("room", "pub", string(d.rooms[0]), "a node has died"); r.Code != 0 {
				t.Errorf("a command that begins right after that: %+v", r)
			}
			d.StartNode(i)
		}},
	}
	lameDuck := func(i int) { // takes half a minute
		if err := syscall.Kill(d.PID(i, cluster.NATS), syscall.SIGUSR2); err != nil {
			t.Fatal(err)
		}
		cluster.WaitFor(t, 90*time.Second, "a lame duck to stop", func() error {
			if d.Alive(i, cluster.NATS) {
				return errors.New("it is there")
			}
			return nil
		})
		d.StartNode(i, cluster.NATS)
	}
	if cluster.Full {
		ways = append(ways, struct {
			name string
			fail func(i int)
		}{"lame duck", lameDuck})
	}
	random := rand.New(rand.NewPCG(tier.Seed(t), 0))
	begun := time.Now()
	for n := 0; n < len(ways) || time.Since(begun) < length; n++ {
		way, node := ways[n%len(ways)], 1+random.IntN(3)
		t.Logf("%s: %s, n%d by lot", time.Since(begun).Round(time.Second), way.name, node)
		way.fail(node)
		d.WaitHealthy(90*time.Second, d.Nodes()...)
	}
}

// checkDelivery compares the sent messages with the received ones. No node may report a loss.
func (d *durableWorld) checkDelivery(t *testing.T) {
	for _, i := range d.Nodes() {
		if h, err := d.Healthz(t.Context(), i); err != nil || strings.Contains(h.Error, "lost") {
			t.Errorf("n%d says %q, %v", i, h.Error, err)
		}
	}
	var sent, fetched, reordered, repeats uint64
	var slowest time.Duration
	for _, s := range d.publishers {
		sent += s.sent
		slowest = max(slowest, time.Duration(s.maxAckNanos.Load()))
		if s.confirmed.Load() != s.sent {
			t.Errorf("%s: %d of %d messages are stored", s.p.Name, s.confirmed.Load(), s.sent)
		}
		want := make([]uint64, s.sent)
		for n := range want {
			want[n] = uint64(n + 1)
		}
		for n, l := range d.subscribers {
			if d.rooms[n%len(d.rooms)] != s.room.ID() {
				continue
			}
			cluster.WaitFor(t, time.Minute, fmt.Sprintf("listener %d to hear all of %s", n, s.p.Name), func() error {
				l.mu.Lock()
				defer l.mu.Unlock()
				if got := l.received[s.p.Key()]; len(got) < len(want) {
					return fmt.Errorf("%d of %d, %+v", len(got), len(want), l.sub.Stats())
				}
				return nil
			})
			l.mu.Lock()
			got := slices.Clone(l.received[s.p.Key()])
			l.mu.Unlock()
			if !slices.Equal(got, want) {
				i := 0
				for i < min(len(got), len(want)) && got[i] == want[i] {
					i++
				}
				t.Errorf("listener %d heard %d messages of %s, which sent %d; from %d on they differ: %v", n, len(got),
					s.p.Name, len(want), i, got[i:min(len(got), i+10)])
			}
		}
	}
	var gap time.Duration
	for _, l := range d.subscribers {
		st := l.sub.Stats()
		fetched, reordered, repeats = fetched+st.Fetched, reordered+st.Reordered, repeats+st.Duplicates
		l.mu.Lock()
		gap = max(gap, l.longestGap)
		l.mu.Unlock()
		if st.Lost+st.Late > 0 {
			t.Errorf("a listener: %+v", st)
		}
	}
	t.Logf("%d messages sent by %d, heard by %d in %d rooms: none lost, none twice, in order; longest silence %s, slowest answer %s; fetched %d, put in order %d, dropped as known %d",
		sent, len(d.publishers), len(d.subscribers), len(d.rooms), gap.Round(time.Millisecond), slowest.Round(time.Millisecond), fetched, reordered, repeats)
}
