package bench

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	amqp "github.com/rabbitmq/amqp091-go"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/team"
)

const (
	rabbitQueue = "bench"
	// pipelineDepth is how many messages a pipelined sender has in flight, and prefetch how many jobs a pipelined worker has.
	pipelineDepth, prefetch = 16, 500
)

// broker is a work queue whose messages are synced on a majority of three nodes before they are confirmed.
type broker struct {
	publish func(sender int, payload []byte) error // waits for the confirmation
	limit   func(atOnce int) error                 // sets how many unacknowledged jobs the worker may have
	work    func(jobs int) error                   // one worker takes and acknowledges this many jobs
}

// BenchmarkRabbitMQ compares a RabbitMQ quorum queue on three nodes with a durable room and its work queue, with a stream in an
// application account, and with a room of olderRelease, in alternating rounds. All use TLS, also between their nodes. It runs once,
// regardless of b.N.
func BenchmarkRabbitMQ(b *testing.B) {
	rounds := sized(9, 2)
	senders := sized(32, 4)
	keep := bus.Retention{MaxBytes: 256 << 20, MinAgeSeconds: 1}
	ours := newWorld(b, cluster.Options{})
	older := newWorld(b, cluster.Options{Bin: cluster.Released(b, olderRelease)})
	rabbit := startRabbitMQ(b, ours, senders)
	rivals := []struct {
		label string
		broker
	}{
		{"", ours.startQueue(b, senders, keep)},
		{olderLabel, older.startQueue(b, senders, keep)},
		{", application account", startAccountQueue(b, senders)},
	}
	out := table{os.Stdout}
	out.head("%d alternating rounds with messages of 256 bytes, from %d senders to one worker.", rounds, senders)
	for _, load := range []queueLoad{
		{name: "waiting", senders: senders, messages: sized(1600, 200), inFlight: 1, prefetch: 1},
		{name: "pipelined", senders: senders, messages: sized(12_800, 400), inFlight: pipelineDepth, prefetch: prefetch},
	} {
		sides := []func() queueRates{load.prepare(b, rabbit)}
		for _, rival := range rivals {
			sides = append(sides, load.prepare(b, rival.broker))
		}
		results := alternate(rounds, sides...)
		for _, step := range []struct {
			name string
			rate func(queueRates) float64
		}{
			{"publishing", func(r queueRates) float64 { return r.published }},
			{"work queue", func(r queueRates) float64 { return r.worked }},
		} {
			base := figures(results[0], step.rate)
			for i, rival := range rivals {
				rates := figures(results[i+1], step.rate)
				out.ratioRow(step.name+", "+load.name+" / RabbitMQ"+rival.label, "", rates, base)
				out.row("  RabbitMQ / unibus", "", "%.0f / %.0f a second", median(base), median(rates))
			}
		}
	}
}

// queueLoad is one way to use a broker.
type queueLoad struct {
	name              string
	senders, messages int
	inFlight          int // messages of each sender
	prefetch          int
}

// queueRates has the messages a second that were published, and then worked off.
type queueRates struct{ published, worked float64 }

// prepare sets the prefetch of q and warms it up. It returns the function that measures one round.
func (l queueLoad) prepare(b *testing.B, q broker) func() queueRates {
	must(b, q.limit(l.prefetch))
	payload := make([]byte, 256)
	measure := func() queueRates {
		sent := runLoad(b, l.senders*l.inFlight, l.messages, func(_, c int) error { return q.publish(c%l.senders, payload) })
		began := time.Now()
		must(b, q.work(l.messages))
		return queueRates{sent.rate, float64(l.messages) / time.Since(began).Seconds()}
	}
	measure()
	return measure
}

// startQueue publishes with the SDK, and works with a stock client through the gateway.
func (w *world) startQueue(b *testing.B, senders int, keep bus.Retention) broker {
	r := &roomBench{t: b, w: w}
	r.subscriber = r.member("worker", 2)
	for c := range senders {
		r.publishers = append(r.publishers, r.member("sender-"+strconv.Itoa(c), c%3+1))
	}
	r.room(gatewayRoom, bus.RoomOptions{Durable: true, Retention: keep})
	if !keep.Jobs {
		team.AddUnprotectedQueue(b, w.Cluster, gatewayRoom, sdk.QueueConfig{Name: "jobs", Topics: []string{"jobs"}})
	}
	connect := func(node int) jetstream.JetStream {
		js, err := jetstream.NewWithAPIPrefix(w.ConnectNATS(b, node, r.subscriber.Person), protocol.JetStreamPrefix(r.subscriber.Key()))
		must(b, err)
		return js
	}
	q := newStockWorker(b, connect, gatewayStream, protocol.StoreTopic(gatewayRoom, "jobs"))
	q.publish = func(c int, payload []byte) error {
		_, err := r.publishers[c].rooms[gatewayRoom].Publish(b.Context(), "jobs", payload)
		return err
	}
	return q
}

// startAccountQueue uses nats.go alone, and so shows what JetStream itself can reach.
func startAccountQueue(b *testing.B, senders int) broker {
	user := team.NewPerson(b, "app")
	c := startWithAccount(b, user)
	connect := func(node int) jetstream.JetStream {
		nc, err := c.Dial(node, nats.Nkey(user.Key().NKey(), user.Pair.Sign))
		must(b, err)
		js, err := jetstream.New(nc)
		must(b, err)
		return js
	}
	publishers := make([]jetstream.JetStream, senders)
	for i := range publishers {
		publishers[i] = connect(i%3 + 1)
	}
	cluster.WaitFor(b, stallTimeout, "the stream", func() error {
		_, err := publishers[0].CreateStream(b.Context(), jetstream.StreamConfig{Name: accountStream, Subjects: []string{"jobs"}, Replicas: 3})
		return err
	})
	q := newStockWorker(b, connect, accountStream, "jobs")
	q.publish = func(i int, payload []byte) error {
		_, err := publishers[i].Publish(b.Context(), "jobs", payload)
		return err
	}
	return q
}

// newStockWorker returns a broker without publish, whose worker takes the messages of a subject with nats.go. Like that of
// RabbitMQ, the worker is connected to the leader of its queue. Otherwise one cluster could by chance have one more network hop.
func newStockWorker(b *testing.B, connect func(node int) jetstream.JetStream, stream, subject string) broker {
	byNode := map[string]jetstream.JetStream{"n1": connect(1), "n2": connect(2), "n3": connect(3)}
	const name = protocol.SharedConsumerPrefix + "jobs"
	var jobs jetstream.Consumer
	return broker{
		limit: func(atOnce int) error {
			// MaxAckPending is RabbitMQ's prefetch: the next job follows an ack, and both are stored before it is delivered.
			created, err := byNode["n1"].CreateOrUpdateConsumer(b.Context(), stream, jetstream.ConsumerConfig{
				Durable: name, AckPolicy: jetstream.AckExplicitPolicy, MaxAckPending: atOnce, FilterSubject: subject,
			})
			if err != nil {
				return err
			}
			placement := created.CachedInfo().Cluster
			if placement == nil || byNode[placement.Leader] == nil {
				return fmt.Errorf("the queue has no leader: %+v", placement)
			}
			jobs, err = byNode[placement.Leader].Consumer(b.Context(), stream, name)
			return err
		},
		work: func(n int) error {
			messages, err := jobs.Messages(jetstream.PullMaxMessages(prefetch))
			if err != nil {
				return err
			}
			defer messages.Stop()
			for ; n > 0 && err == nil; n-- {
				var job jetstream.Msg
				switch job, err = messages.Next(jetstream.NextMaxWait(receiveTimeout)); {
				case err != nil:
				case n == 1:
					err = job.DoubleAck(b.Context())
				default:
					err = job.Ack()
				}
			}
			return err
		},
	}
}

// startRabbitMQ starts RabbitMQ with the certificates of w.
func startRabbitMQ(b *testing.B, w *world, senders int) broker {
	urls := startRabbitNodes(b, filepath.Join(w.Etc(1), "tls"))
	open := func(node int) (ch *amqp.Channel) {
		cluster.WaitReady(b, 2*time.Minute, "RabbitMQ", func() error {
			conn, err := amqp.DialTLS(urls[node], w.TLSConfig.Clone())
			if err != nil {
				return err
			}
			b.Cleanup(func() { _ = conn.Close() })
			ch, err = conn.Channel()
			return err
		})
		return ch
	}
	channels := make([]*amqp.Channel, max(senders, len(urls)))
	for c := range channels {
		channels[c] = open(c % len(urls))
		must(b, channels[c].Confirm(false))
	}
	worker := open(1)
	_, err := worker.QueueDeclare(rabbitQueue, true, false, false, false, amqp.Table{"x-queue-type": "quorum"})
	must(b, err)
	for _, ch := range channels[:len(urls)] { // a node that had not joined the cluster would not know it
		cluster.WaitReady(b, time.Minute, "the queue on each node", func() error {
			_, err := ch.QueueDeclarePassive(rabbitQueue, true, false, false, false, nil)
			return err
		})
	}
	return broker{
		publish: func(c int, payload []byte) error {
			confirm, err := channels[c].PublishWithDeferredConfirmWithContext(b.Context(), "", rabbitQueue, false, false,
				amqp.Publishing{DeliveryMode: amqp.Persistent, Body: payload})
			if err == nil && !confirm.Wait() {
				err = errors.New("RabbitMQ has refused a message")
			}
			return err
		},
		limit: func(atOnce int) error { return worker.Qos(atOnce, 0, false) },
		work: func(n int) error {
			jobs, err := worker.Consume(rabbitQueue, "worker", false, false, false, false, nil)
			for ; n > 0 && err == nil; n-- {
				select {
				case job := <-jobs:
					err = job.Ack(false)
				case <-time.After(receiveTimeout):
					err = fmt.Errorf("%d jobs are left", n)
				}
			}
			return errors.Join(err, worker.Cancel("worker", false))
		},
	}
}

const (
	rabbitConfig = `listeners.tcp = none
listeners.ssl.1 = 127.0.0.1:%d
ssl_options.certfile = %s
ssl_options.keyfile = %s
ssl_options.verify = verify_none
ssl_options.fail_if_no_peer_cert = false
distribution.listener.interface = 127.0.0.1
log.console = true
log.file = false
cluster_formation.peer_discovery_backend = classic_config
`
	// erlangTLSConfig encrypts the traffic between the nodes. They do not verify each other, which would only
	// make the handshake slower.
	erlangTLSConfig = `[{server, [{certfile, %q}, {keyfile, %q}]}, {client, [{verify, verify_none}]}].
`
)

// startRabbitNodes starts three nodes that listen only on loopback, with their own port mapper, and returns their URLs.
func startRabbitNodes(b *testing.B, tlsDir string) (urls []string) {
	server := external.Find(b, "rabbitmq-server", "") // a script that looks at the name by which it is called
	script, err := filepath.EvalSymlinks(server)
	must(b, err)
	bin := filepath.Dir(script)
	for dir := bin; dir != filepath.Dir(dir); dir = filepath.Dir(dir) { // Erlang is in the same conda environment
		if _, err := os.Stat(filepath.Join(dir, "bin", "epmd")); err == nil {
			bin = filepath.Join(dir, "bin")
			break
		}
	}
	dir, base := cluster.TempDir(b), cluster.ReservePorts(b)
	must(b, os.WriteFile(filepath.Join(dir, ".erlang.cookie"), []byte(strconv.FormatInt(time.Now().UnixNano(), 36)), 0o400))
	cert := filepath.Join(tlsDir, "server.crt")
	key := filepath.Join(tlsDir, "server.key")
	erlangTLS := filepath.Join(dir, "tls.config")
	must(b, os.WriteFile(erlangTLS, fmt.Appendf(nil, erlangTLSConfig, cert, key), 0o600))
	external.Start(b, filepath.Join(bin, "epmd"), "-address", "127.0.0.1", "-port", strconv.Itoa(base))
	for i := 1; i <= 3; i++ {
		home, port := filepath.Join(dir, strconv.Itoa(i)), base+2*i
		config := fmt.Sprintf(rabbitConfig, port, cert, key)
		for peer := 1; peer <= 3; peer++ {
			config += fmt.Sprintf("cluster_formation.classic_config.nodes.%d = n%d@localhost\n", peer, peer)
		}
		must(b, os.Mkdir(home, 0o700))
		must(b, os.WriteFile(filepath.Join(home, "rabbitmq.conf"), []byte(config), 0o600))
		external.Start(b, "env", "-i", "HOME="+dir, "PATH="+bin+":/usr/bin:/bin", "LANG=C.UTF-8",
			"RUNNING_UNDER_SYSTEMD=true", // makes the script replace itself with the server
			"ERL_EPMD_PORT="+strconv.Itoa(base), "ERL_EPMD_ADDRESS=127.0.0.1", "RABBITMQ_DIST_PORT="+strconv.Itoa(port+1),
			fmt.Sprintf("RABBITMQ_NODENAME=n%d@localhost", i), "RABBITMQ_CONFIG_FILE="+filepath.Join(home, "rabbitmq.conf"),
			"RABBITMQ_MNESIA_BASE="+home, "RABBITMQ_LOG_BASE="+home, "RABBITMQ_ENABLED_PLUGINS_FILE="+filepath.Join(home, "plugins"),
			// Busy waiting would take the processors from the other nodes.
			"RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS=+sbwt none +sbwtdcpu none +sbwtdio none -proto_dist inet_tls -ssl_dist_optfile "+erlangTLS,
			server)
		urls = append(urls, fmt.Sprintf("amqps://guest:guest@127.0.0.1:%d/", port))
	}
	return urls
}
