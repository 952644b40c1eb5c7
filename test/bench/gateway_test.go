package bench

import (
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
)

// The size of BenchmarkGateway. Each side makes these operations in each round, and in one more that warms it up.
const (
	gatewayRounds   = 9
	gatewayMessages = 4000
	gatewayBatch    = 500
	gatewayJobs     = 100
	gatewayRequests = 500
	gatewayRoom     = "bench"
	gatewayStream   = "ROOM_" + gatewayRoom
)

// gatewaySide is one way to the same consumers and responders: as a member, or with the key of a service.
type gatewaySide struct {
	log, jobs jetstream.Consumer
	nc        *nats.Conn
	ackPrefix string // replaces $JS.ACK.
	request   string // subject
}

// BenchmarkGateway compares a stock client of a member with one that has the gateway's key, and so needs no gateway. Both
// use the same consumers and nodes, in alternating rounds. It takes about half a minute, and runs once, regardless of b.N.
func BenchmarkGateway(b *testing.B) {
	w := newWorld(b, cluster.Options{})
	worker := w.AddUser("worker")
	w.AddRoom(gatewayRoom, worker, bus.RoomOptions{Durable: true, Retention: bus.Retention{MaxBytes: 256 << 20, Jobs: true}})
	member := w.memberSide(b, worker)
	direct := w.directSide(b, worker)
	w.fillForGateway(b, worker)

	t := table{os.Stdout}
	t.head("%d alternating rounds, with payloads of 256 bytes.", gatewayRounds)
	for _, m := range []struct {
		name, aim, format string
		measure           func(*gatewaySide, *testing.B) float64
	}{
		{"fetch and ack", ">= 0.85x", "%.0f a second", (*gatewaySide).fetchAndAck},
		{"one job at a time", ">= 0.8x", "%.0f a second", (*gatewaySide).workOnJobs},
		{"median request", "<= 1.6x", "%.3f ms", (*gatewaySide).medianRequest},
	} {
		sides, results := []*gatewaySide{direct, member}, [2][]float64{}
		var ratios []float64
		for round := range gatewayRounds + 1 {
			var of [2]float64
			for _, i := range []int{round % 2, 1 - round%2} {
				of[i] = m.measure(sides[i], b)
			}
			if round > 0 {
				results[0], results[1], ratios = append(results[0], of[0]), append(results[1], of[1]), append(ratios, of[1]/of[0])
			}
		}
		t.row(m.name+", service key", "", m.format, median(results[0]))
		t.row(m.name+", gateway", "", m.format, median(results[1]))
		t.row(m.name+", gateway / service key", m.aim, "%.2fx (%.2f to %.2f)", median(ratios), slices.Min(ratios), slices.Max(ratios))
	}
}

func must(b *testing.B, err error) {
	b.Helper()
	if err != nil {
		b.Fatal(err)
	}
}

// memberSide creates the consumers: one of the member's own, and a work queue.
func (w *world) memberSide(b *testing.B, p *team.Person) *gatewaySide {
	s := &gatewaySide{nc: w.ConnectNATS(b, 1, p), ackPrefix: "$JS.ACK.", request: protocol.RequestSubject(gatewayRoom, p.Key(), "echo")}
	js, err := jetstream.NewWithAPIPrefix(s.nc, protocol.JetStreamPrefix(p.Key()))
	must(b, err)
	create := func(name, topic string) (c jetstream.Consumer) {
		cluster.WaitReady(b, time.Minute, "consumer "+name, func() (err error) {
			c, err = js.CreateOrUpdateConsumer(b.Context(), gatewayStream, jetstream.ConsumerConfig{
				Durable: name, AckPolicy: jetstream.AckExplicitPolicy, FilterSubject: "store." + gatewayRoom + ".*." + topic,
			})
			return err
		})
		return c
	}
	s.log, s.jobs = create("log", "log"), create(protocol.SharedConsumerPrefix+"jobs", "jobs")
	s.startResponder(b, w.ConnectNATS(b, 2, p), protocol.RequestTopicSubscribe(gatewayRoom, "echo"))
	return s
}

// directSide opens the same consumers under their names on the servers.
func (w *world) directSide(b *testing.B, owner *team.Person) *gatewaySide {
	connect := func(node int) *nats.Conn {
		return w.connectService(b, node, "membership-gateway", "gateway.bench-inbox")
	}
	s := &gatewaySide{nc: connect(1), ackPrefix: "acked.", request: "gateway.bench-echo"}
	js, err := jetstream.New(s.nc)
	must(b, err)
	s.log, err = js.Consumer(b.Context(), gatewayStream, owner.Key().NKey()+"~log")
	must(b, err)
	s.jobs, err = js.Consumer(b.Context(), gatewayStream, gatewayRoom+"~"+protocol.SharedConsumerPrefix+"jobs")
	must(b, err)
	s.startResponder(b, connect(2), s.request)
	return s
}

func (w *world) connectService(b *testing.B, node int, key, inbox string) *nats.Conn {
	nc, err := sys.Connect(sys.ConnectOptions{
		URL: w.NATSURL(node), SeedFile: w.Seed(key), CAFile: w.CA(), Name: "bench", Inbox: inbox, Timeout: 5 * time.Second,
	})
	must(b, err)
	b.Cleanup(nc.Close)
	return nc
}

func (s *gatewaySide) startResponder(b *testing.B, nc *nats.Conn, subject string) {
	_, err := nc.Subscribe(subject, func(m *nats.Msg) { _ = m.Respond(m.Data) })
	must(b, err)
	cluster.WaitReady(b, time.Minute, "the responder", func() error {
		_, err := s.nc.Request(s.request, nil, time.Second)
		return err
	})
}

// fillForGateway stores the messages and jobs of all rounds.
func (w *world) fillForGateway(b *testing.B, sender *team.Person) {
	js, err := jetstream.New(w.connectService(b, 1, "membership-bus", "_INBOX_membership"),
		jetstream.WithPublishAsyncErrHandler(func(_ jetstream.JetStream, _ *nats.Msg, err error) { b.Error(err) }))
	must(b, err)
	for _, part := range []struct {
		topic string
		count int
	}{{"jobs", gatewayJobs}, {"log", gatewayMessages}} {
		for range 2 * (gatewayRounds + 1) {
			for range part.count {
				_, err := js.PublishAsync(protocol.StoreSubject(gatewayRoom, sender.Key(), part.topic), make([]byte, 256),
					jetstream.WithStallWait(receiveTimeout))
				must(b, err)
			}
			<-js.PublishAsyncComplete()
		}
	}
}

// ack acknowledges a message as nats.go does. With confirm it waits for the server.
func (s *gatewaySide) ack(b *testing.B, m jetstream.Msg, confirm bool) {
	subject := s.ackPrefix + strings.TrimPrefix(m.Reply(), "$JS.ACK.")
	if confirm {
		_, err := s.nc.Request(subject, []byte("+ACK"), receiveTimeout)
		must(b, err)
		return
	}
	must(b, s.nc.Publish(subject, []byte("+ACK")))
}

// fetchAndAck returns the messages per second, until the server has confirmed the last ack.
func (s *gatewaySide) fetchAndAck(b *testing.B) float64 {
	began := time.Now()
	for n := 0; n < gatewayMessages; {
		batch, err := s.log.Fetch(min(gatewayBatch, gatewayMessages-n), jetstream.FetchMaxWait(5*time.Second))
		must(b, err)
		before := n
		for m := range batch.Messages() {
			n++
			s.ack(b, m, n == gatewayMessages)
		}
		if must(b, batch.Error()); n == before {
			b.Fatalf("no message after %d", n)
		}
	}
	return gatewayMessages / time.Since(began).Seconds()
}

// workOnJobs returns the jobs per second of a worker that waits for the confirmation of each ack.
func (s *gatewaySide) workOnJobs(b *testing.B) float64 {
	began := time.Now()
	for range gatewayJobs {
		m, err := s.jobs.Next(jetstream.FetchMaxWait(5 * time.Second))
		must(b, err)
		s.ack(b, m, true)
	}
	return gatewayJobs / time.Since(began).Seconds()
}

// medianRequest returns the median time of a request to a responder on another node, in milliseconds.
func (s *gatewaySide) medianRequest(b *testing.B) float64 {
	took, payload := make([]float64, gatewayRequests), make([]byte, 256)
	for i := range took {
		began := time.Now()
		_, err := s.nc.Request(s.request, payload, receiveTimeout)
		took[i] = time.Since(began).Seconds() * 1000
		must(b, err)
	}
	return median(took)
}
