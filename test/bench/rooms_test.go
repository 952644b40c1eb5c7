package bench

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/nats-io/nuid"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
)

// roomScale is the number of messages that BenchmarkRooms measures: sequential from one client, and
// concurrent from all clients.
type roomScale struct{ rounds, clients, sequential, concurrent int }

const (
	receiveTimeout = time.Minute
	// asyncWindow is how many publishes of one bare publisher may be unanswered. The
	// SDK allows the same number for one room.
	asyncWindow = 256
)

// BenchmarkRooms measures the cost of a message in each kind of room on a live
// cluster. It compares the rooms with bare NATS, and with a bare JetStream publish to
// the same stream. It prints the figures of docs/reference/performance.md, and runs once,
// regardless of b.N.
func BenchmarkRooms(b *testing.B) {
	runBenchRooms(b, roomScale{rounds: sized(5, 2), clients: 32, sequential: sized(300, 30), concurrent: 9600})
}

// roomBench is one run. Each round measures all delivery paths in turn.
type roomBench struct {
	roomScale
	table
	t testing.TB
	w *world

	subscriber     *member // subscribes on node 2
	bareSubscriber *nats.Conn
	publishers     []*member // publish; number c is on node c%3+1
	bare           []*nats.Conn
	services       []*nats.Conn          // with the key of the membership service, which may write to streams
	streams        []jetstream.JetStream // over services
	durableRoom    bus.RoomID            // durable
	encryptedRoom  bus.RoomID            // durable and encrypted; the same node leads its stream
}

// member is a user who is in all rooms.
type member struct {
	*team.Person
	keys  *sdk.Keys
	conn  *sdk.Conn
	rooms map[bus.RoomID]*sdk.Room
}

func runBenchRooms(t testing.TB, s roomScale) {
	// The benchmark lifts the rate limits of rooms, because it measures the machine.
	w := newWorld(t,
		cluster.Options{Env: map[cluster.Service]map[string]string{cluster.Membership: {"UNIBUS_RATE_ROOM": "1000000:1000000", "UNIBUS_RATE_SENDER": "1000000:1000000"}}})
	b := &roomBench{roomScale: s, table: table{os.Stdout}, t: t, w: w}
	b.open()
	b.head("%d rounds; %d messages of 256 bytes one after the other, %d of %d clients.", s.rounds, s.sequential, s.concurrent, s.clients)
	b.measureDelivery()
	b.measureStore()
	b.measureDuplicates()
}

// open connects all members and creates the rooms.
func (b *roomBench) open() {
	b.subscriber = b.member("ear", 2)
	for c := range b.clients {
		b.publishers = append(b.publishers, b.member("mouth-"+strconv.Itoa(c), c%3+1))
		b.service(c)
	}
	keep := bus.Retention{MaxBytes: 128 << 20, MinAgeSeconds: 1}
	b.room("plain", bus.RoomOptions{})
	b.room("secret", bus.RoomOptions{Encrypted: true})
	b.durableRoom = "kept"
	b.room(b.durableRoom, bus.RoomOptions{Durable: true, Retention: keep})
	for n := 1; b.encryptedRoom == ""; n++ { // at most eight, because each takes space
		id := bus.RoomID("vault-" + strconv.Itoa(n))
		b.w.AddRoom(id, b.subscriber.Person, bus.RoomOptions{Durable: true, Encrypted: true, Retention: keep})
		if n < 8 && b.leader(id) != b.leader(b.durableRoom) { // the same node should lead both streams, or the network would be compared too
			continue
		}
		b.encryptedRoom = id
		b.addMembers(id, true)
	}
	b.bareSubscriber = b.dialBare(2, b.subscriber) // not earlier, because a connection keeps its permissions
	for c, m := range b.publishers {
		b.bare = append(b.bare, b.dialBare(c%3+1, m))
	}
}

// service connects with the key of the recorder, to publish to streams directly.
func (b *roomBench) service(c int) {
	nc, err := sys.Connect(sys.ConnectOptions{
		URL: b.w.NATSURL(c%3 + 1), SeedFile: b.w.Seed("membership-bus"), CAFile: b.w.CA(), Name: "bench", Inbox: "_INBOX_membership", Timeout: 5 * time.Second,
	})
	if err != nil {
		b.t.Fatal(err)
	}
	b.t.Cleanup(nc.Close)
	js, err := jetstream.New(nc, jetstream.WithPublishAsyncMaxPending(asyncWindow), jetstream.WithPublishAsyncTimeout(receiveTimeout))
	if err != nil {
		b.t.Fatal(err)
	}
	b.services, b.streams = append(b.services, nc), append(b.streams, js)
}

// storeBare publishes one message to the stream of the durable room, and waits until it is
// stored.
func (b *roomBench) storeBare(c int, payload []byte) error {
	m, err := b.services[c].Request(protocol.StoreSubject(b.durableRoom, b.publishers[c].Key(), "c"), payload, 10*time.Second)
	if err != nil {
		return err
	}
	var ack struct{ Seq uint64 }
	if err := json.Unmarshal(m.Data, &ack); err != nil || ack.Seq == 0 {
		return fmt.Errorf("answered %s: %w", m.Data, err)
	}
	return nil
}

func (b *roomBench) member(name string, node int) *member {
	m := &member{Person: b.w.AddUser(name), rooms: map[bus.RoomID]*sdk.Room{}}
	api := b.w.SDK(b.t, m.Person)
	var err error
	m.keys, err = sdk.NewKeys(sdk.KeysConfig{API: api, Identity: m.Identity(b.t), Trust: sdk.MemoryTrust()})
	if err == nil {
		_, err = m.keys.PublishEncryptionKey(b.t.Context())
	}
	if err != nil {
		b.t.Fatal(err)
	}
	m.conn = b.w.Connect(b.t, m.Person,
		func(cfg *sdk.DialConfig) { cfg.URLs, cfg.API, cfg.Keys = []string{b.w.NATSURL(node)}, api, m.keys })
	return m
}

func (b *roomBench) dialBare(node int, m *member) *nats.Conn {
	nc, err := b.w.Dial(node, m.Options(b.w.CA())...)
	if err != nil {
		b.t.Fatal(err)
	}
	b.t.Cleanup(nc.Close)
	return nc
}

func (b *roomBench) room(id bus.RoomID, o bus.RoomOptions) {
	b.w.AddRoom(id, b.subscriber.Person, o)
	b.addMembers(id, o.Encrypted)
}

// addMembers adds all members to a room, and waits until they can use it.
func (b *roomBench) addMembers(id bus.RoomID, encrypted bool) {
	var admit []sdk.Admission
	for _, m := range b.publishers {
		b.w.Join(id, m.Person, bus.Writer)
		admit = append(admit, sdk.Admission{User: m.Key(), Role: bus.Writer})
	}
	if encrypted {
		if done, err := b.subscriber.keys.Rekey(b.t.Context(), id, sdk.RekeyOptions{Admit: admit}); err != nil ||
			done.Members != len(admit)+1 {
			b.t.Fatalf("key of room %s: %+v %v", id, done, err)
		}
	}
	for _, m := range append(b.publishers, b.subscriber) {
		cluster.WaitFor(b.t, 20*time.Second, m.Name+" to enter "+string(id), func() (err error) {
			m.rooms[id], err = m.conn.Room(b.t.Context(), id)
			return err
		})
	}
}

// leader returns the name of the node that leads the stream of a room.
func (b *roomBench) leader(id bus.RoomID) (name string) {
	cluster.WaitReady(b.t, 20*time.Second, "a leader of "+string(id), func() error {
		s, err := b.streams[0].Stream(b.t.Context(), protocol.RoomStream(id))
		if err == nil && s.CachedInfo().Cluster != nil {
			name = s.CachedInfo().Cluster.Leader
		}
		if err == nil && name == "" {
			err = errors.New("none")
		}
		return err
	})
	return name
}

// deliveryPath is one way in which a message gets from a publisher to a subscriber.
type deliveryPath struct {
	name      string
	base      int // index of the path with which it is compared
	send      func(client int, topic string, data []byte) error
	flush     func(client int) error                // waits until all messages of a client are stored, or sent
	subscribe func(func(data []byte)) (stop func()) // subscribes to all messages from now on

	sequential, concurrent []loadResult
	cpu                    []cpuPerMessage // of each concurrent run
	bottleneck             string          // of the last concurrent run
}

// cpuPerMessage is the processor time per message, in microseconds.
type cpuPerMessage struct{ servers, recorders, clients float64 }

func (b *roomBench) cpu() cpuPerMessage {
	return cpuPerMessage{b.w.cpu(cluster.NATS), b.w.cpu(cluster.Membership), b.w.ownCPU()}
}

func (c cpuPerMessage) since(before cpuPerMessage, messages int) cpuPerMessage {
	per := func(now, then float64) float64 { return (now - then) * 1000 / float64(messages) }
	return cpuPerMessage{per(c.servers, before.servers), per(c.recorders, before.recorders), per(c.clients, before.clients)}
}

func (b *roomBench) deliveryPaths() []*deliveryPath {
	done := func(int) error { return nil }
	bareHear := func(subject string) func(func([]byte)) func() {
		return func(hand func([]byte)) func() {
			sub, err := b.bareSubscriber.Subscribe(subject, func(m *nats.Msg) {
				if m.Subject != protocol.StreamHeadSubject(b.durableRoom) { // the position of the room, not a message
					hand(m.Data)
				}
			})
			if err == nil {
				err = b.bareSubscriber.Flush()
			}
			if err != nil {
				b.t.Fatal(err)
			}
			return func() { _ = sub.Unsubscribe() }
		}
	}
	core := &deliveryPath{name: "bare NATS", base: 0, flush: done, subscribe: bareHear(protocol.RoomSubscribe("plain"))}
	core.send = func(c int, topic string, data []byte) error {
		return b.bare[c].Publish(protocol.RoomSubject("plain", b.publishers[c].Key(), topic), data)
	}
	stream := &deliveryPath{name: "bare JetStream", base: 3, subscribe: bareHear(protocol.FeedSubscribe(b.durableRoom))}
	stream.send = func(c int, topic string, data []byte) error {
		_, err := b.streams[c].PublishAsync(protocol.StoreSubject(b.durableRoom, b.publishers[c].Key(), topic),
			data, jetstream.WithStallWait(receiveTimeout))
		return err
	}
	stream.flush = func(c int) error {
		select {
		case <-b.streams[c].PublishAsyncComplete():
			return nil
		case <-time.After(receiveTimeout):
			return errors.New("not stored")
		}
	}
	return []*deliveryPath{
		core, b.roomPath("plain room", 0, "plain"), b.roomPath("encrypted room", 0, "secret"),
		stream, b.roomPath("durable room", 3, b.durableRoom), b.roomPath("encrypted durable room", 3, b.encryptedRoom),
		b.withPlainHeaders(*core), b.withStoredHeaders(*stream),
	}
}

// withPlainHeaders gives each message of bare NATS an ID, as a plain room does. No room can be faster than this path.
func (b *roomBench) withPlainHeaders(core deliveryPath) *deliveryPath {
	core.name += " with the headers of a room"
	core.send = func(c int, topic string, data []byte) error {
		return b.bare[c].PublishMsg(&nats.Msg{
			Subject: protocol.RoomSubject("plain", b.publishers[c].Key(), topic), Data: data,
			Header: nats.Header{protocol.MessageIDHeader: {nuid.Next()}},
		})
	}
	return &core
}

// withStoredHeaders gives each message of bare JetStream the headers with which a recorder stores it.
func (b *roomBench) withStoredHeaders(stream deliveryPath) *deliveryPath {
	order := nuid.Next() + " 100 100"
	stream.name += " with the headers of a room"
	stream.send = func(c int, topic string, data []byte) error {
		sender := b.publishers[c].Key()
		id := nuid.Next()
		_, err := b.streams[c].PublishMsgAsync(&nats.Msg{
			Subject: protocol.StoreSubject(b.durableRoom, sender, topic), Data: data,
			Header: nats.Header{protocol.MessageIDHeader: {id}, protocol.OrderHeader: {order}, nats.MsgIdHdr: {sender.NKey() + ":" + id}},
		}, jetstream.WithStallWait(receiveTimeout))
		return err
	}
	return &stream
}

func (b *roomBench) roomPath(name string, base int, id bus.RoomID) *deliveryPath {
	under := make([][]*sdk.PublishFuture, b.clients)
	return &deliveryPath{
		name: name, base: base,
		send: func(c int, topic string, data []byte) error {
			under[c] = append(under[c],
				b.publishers[c].rooms[id].PublishAsync(b.t.Context(), sdk.OutgoingMessage{Topic: topic, Data: data}))
			return nil
		},
		flush: func(c int) error {
			for _, s := range under[c] {
				if _, err := s.Wait(b.t.Context()); err != nil {
					return err
				}
			}
			under[c] = under[c][:0]
			return nil
		},
		subscribe: func(hand func([]byte)) func() {
			h, err := b.subscriber.rooms[id].Subscribe(b.t.Context(), sdk.SubscribeOptions{}, func(m sdk.Message) { hand(m.Data) })
			if err == nil {
				err = b.subscriber.conn.Flush(b.t.Context())
			}
			if err != nil {
				b.t.Fatal(err)
			}
			return func() {
				h.Unsubscribe()
				if s := h.Stats(); s.Fetched > s.Delivered/10 { // that costs the nodes more than the feed
					b.t.Errorf("%s: %d of %d messages were read from the API", name, s.Fetched, s.Delivered)
				}
			}
		},
	}
}

// measureDelivery compares the time from the publish to the subscriber's handler, and the
// number of messages per second.
func (b *roomBench) measureDelivery() {
	ways := b.deliveryPaths()
	for range b.rounds {
		for _, w := range ways {
			w.sequential, w.concurrent = append(w.sequential, b.sendSequentially(w)), append(w.concurrent, b.sendConcurrently(w))
		}
	}
	for _, w := range ways {
		b.row("published to heard, "+w.name, "", "%s", formatRelative(w.sequential, ways[w.base].sequential, w == ways[w.base]))
	}
	for _, w := range ways {
		name := fmt.Sprintf("heard a second, %d publishers, %s", b.clients, w.name)
		ratio := ""
		if w != ways[w.base] {
			ratio = fmt.Sprintf(", %.2fx", medianRatio(w.concurrent, ways[w.base].concurrent, func(l loadResult) float64 { return l.rate }))
		}
		b.row(name, "", "%.0f%s", rateOf(w.concurrent), ratio)
		b.row(bottleneckLabel, "", "%s", w.bottleneck)
	}
	for _, w := range ways {
		of := func(part func(cpuPerMessage) float64) float64 {
			all := make([]float64, len(w.cpu))
			for i, c := range w.cpu {
				all[i] = part(c)
			}
			return median(all)
		}
		b.row("  CPU of each: servers / recorders / clients, "+w.name, "",
			"%.0f / %.0f / %.0f us", of(func(c cpuPerMessage) float64 { return c.servers }),
			of(func(c cpuPerMessage) float64 { return c.recorders }), of(func(c cpuPerMessage) float64 { return c.clients }))
	}
}

// formatRelative returns the times of ours, and their ratio to the times of base in the same
// rounds.
func formatRelative(ours, base []loadResult, same bool) string {
	text := fmt.Sprintf("%.2f / %.2f ms", p50of(ours), p99of(ours))
	if same {
		return text
	}
	return fmt.Sprintf("%s, %.1fx / %.1fx", text,
		medianRatio(ours, base, func(l loadResult) float64 { return l.p50.Seconds() }),
		medianRatio(ours, base, func(l loadResult) float64 { return l.p99.Seconds() }))
}

func medianRatio(ours, base []loadResult, of func(loadResult) float64) float64 {
	ratios := make([]float64, len(ours))
	for i := range ours {
		ratios[i] = of(ours[i]) / of(base[i])
	}
	return median(ratios)
}

// subscribe subscribes to a delivery path. It returns when messages arrive from every node.
func (b *roomBench) subscribe(w *deliveryPath, hand func(string)) (stop func()) {
	warm := make(chan struct{}, 1)
	stop = w.subscribe(func(data []byte) {
		text := strings.TrimRight(string(data), " ")
		if text != "warm" {
			hand(text)
			return
		}
		select {
		case warm <- struct{}{}:
		default:
		}
	})
	for c := range min(3, b.clients) { // one on each node
		cluster.WaitFor(b.t, receiveTimeout, w.name+" to be heard", func() error {
			if err := w.send(c, "there", fmt.Appendf(nil, "%-256s", "warm")); err != nil {
				return err
			}
			select {
			case <-warm:
				return w.flush(c)
			case <-time.After(200 * time.Millisecond):
				return errors.New("nothing heard")
			}
		})
	}
	return stop
}

// sendSequentially sends each message when the one before has arrived.
func (b *roomBench) sendSequentially(w *deliveryPath) loadResult {
	b.t.Helper()
	heard := make(chan string, 1)
	stop := b.subscribe(w, func(text string) {
		select {
		case heard <- text:
		case <-b.t.Context().Done():
		}
	})
	defer stop()
	n := 0
	l := runLoad(b.t, 1, b.sequential, func(_, _ int) error {
		n++
		if err := w.send(0, "there", fmt.Appendf(nil, "%-256d", n)); err != nil {
			return err
		}
		select {
		case got := <-heard:
			if got != strconv.Itoa(n) {
				return fmt.Errorf("%s: heard %s instead of %d", w.name, got, n)
			}
			return nil
		case <-time.After(receiveTimeout):
			return fmt.Errorf("%s: %d is not heard", w.name, n)
		}
	})
	if err := w.flush(0); err != nil {
		b.t.Fatal(err)
	}
	return l
}

// sendConcurrently lets all members send as fast as they can, until all messages have arrived.
func (b *roomBench) sendConcurrently(w *deliveryPath) loadResult {
	b.t.Helper()
	each := b.concurrent / b.clients
	var heard atomic.Int64
	all := make(chan struct{})
	stop := b.subscribe(w, func(string) {
		if heard.Add(1) == int64(each*b.clients) {
			close(all)
		}
	})
	defer stop()
	began, before := time.Now(), b.cpu()
	errs := make([]error, b.clients)
	var publishers sync.WaitGroup
	for c := range b.clients {
		publishers.Go(func() {
			for n := 0; n < each && errs[c] == nil; n++ {
				errs[c] = w.send(c, "there", fmt.Appendf(nil, "%-256d", n))
			}
		})
	}
	publishers.Wait()
	if err := errors.Join(errs...); err != nil {
		b.t.Fatalf("%s: %v", w.name, err)
	}
	select {
	case <-all:
	case <-time.After(receiveTimeout):
		b.t.Fatalf("%s: %d of %d heard", w.name, heard.Load(), each*b.clients)
	}
	took := time.Since(began)
	spent, rate := b.cpu().since(before, each*b.clients), float64(each*b.clients)/took.Seconds()
	w.cpu = append(w.cpu, spent)
	w.bottleneck = bottleneck(spent.servers*rate/1000, spent.recorders*rate/1000, spent.clients*rate/1000)
	for c := range b.clients {
		if err := w.flush(c); err != nil {
			b.t.Fatalf("%s: %v", w.name, err)
		}
	}
	return loadResult{rate: rate}
}

// measureStore compares the time until a quorum has stored a message of a durable room with
// the time of a bare publish to the same stream.
func (b *roomBench) measureStore() {
	payload := make([]byte, 256)
	bare := func(_, c int) error { return b.storeBare(c, payload) }
	in := func(id bus.RoomID) func(int, int) error {
		return func(_, c int) error {
			_, err := b.publishers[c].rooms[id].Publish(b.t.Context(), "c", payload)
			return err
		}
	}
	ways := []struct {
		name         string
		ask          func(int, int) error
		alone, crowd []loadResult
		bounds       [2]string // of the sequential and the concurrent run
	}{{name: "bare publish to the stream", ask: bare}, {name: "durable room", ask: in(b.durableRoom)}, {name: "encrypted durable room", ask: in(b.encryptedRoom)}}
	for range b.rounds {
		for i := range ways {
			w := &ways[i]
			w.bounds[0] = b.w.bottleneckOf(func() { w.alone = append(w.alone, runLoad(b.t, 1, b.sequential, w.ask)) })
			w.bounds[1] = b.w.bottleneckOf(func() {
				w.crowd = append(w.crowd, runLoad(b.t, b.clients, max(b.clients, b.concurrent/4), w.ask)) // fewer, because each waits for a disk
			})
		}
	}
	for i, w := range ways {
		aim := ""
		if i == 1 {
			aim = "p50 <= 2x"
		}
		b.row("stored, one after the other, "+w.name, aim, "%s", formatRelative(w.alone, ways[0].alone, i == 0))
		b.row(bottleneckLabel, "", "%s", w.bounds[0])
	}
	for i, w := range ways {
		aim, ratio := "", ""
		if i == 1 {
			aim = ">= 0.4x"
		}
		if i > 0 {
			ratio = fmt.Sprintf(", %.2fx", medianRatio(w.crowd, ways[0].crowd, func(l loadResult) float64 { return l.rate }))
		}
		b.row(fmt.Sprintf("stored a second, %d at a time, %s", b.clients, w.name), aim, "%.0f%s", rateOf(w.crowd), ratio)
		b.row(bottleneckLabel, "", "%s", w.bounds[1])
	}
}

// measureDuplicates measures what the others can store while one member repeats the id of an old
// message, again and again. It compares that with a member who sends new messages.
func (b *roomBench) measureDuplicates() {
	payload := make([]byte, 256)
	beside := func(id func(n int) string) loadResult {
		ctx, stop := context.WithCancel(b.t.Context())
		var one sync.WaitGroup
		defer one.Wait()
		defer stop()
		one.Go(func() {
			for n := 0; ctx.Err() == nil; n++ {
				m := nats.NewMsg(protocol.RoomSubject(b.durableRoom, b.publishers[0].Key(), "c"))
				m.Data = payload
				m.Header.Set(protocol.MessageIDHeader, id(n))
				if _, err := b.bare[0].RequestMsg(m, 10*time.Second); err != nil {
					b.t.Errorf("the member who repeats: %v", err)
					return
				}
			}
		})
		return runLoad(b.t, b.clients-1, max(b.clients, b.concurrent/4), func(_, c int) error {
			_, err := b.publishers[c+1].rooms[b.durableRoom].Publish(b.t.Context(), "c", payload)
			return err
		})
	}
	var with, without []loadResult
	for round := range b.rounds {
		without = append(without, beside(func(n int) string { return fmt.Sprint("new-", round, "-", n) }))
		with = append(with, beside(func(int) string { return "again" }))
	}
	b.row("stored a second by the others, beside one who repeats ids", ">= 0.9x", "%.0f, %.2fx",
		rateOf(with), medianRatio(with, without, func(l loadResult) float64 { return l.rate }))
}
