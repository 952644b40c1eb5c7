package bench

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"
	amqp "github.com/rabbitmq/amqp091-go"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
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

// BenchmarkRabbitMQ compares a durable room and its work queue with a RabbitMQ quorum queue on three nodes, in alternating
// rounds. Only unibus uses TLS. It runs once, regardless of b.N.
func BenchmarkRabbitMQ(b *testing.B) {
	rounds, senders, messages, t := sized(5, 2), sized(32, 4), sized(6400, 400), table{os.Stdout}
	keep := bus.Retention{MaxBytes: 256 << 20, MinAgeSeconds: 1}
	brokers := []broker{startRabbitMQ(b, senders), newWorld(b, cluster.Options{}).startQueue(b, senders, keep)}
	t.head("%d alternating rounds of %d messages of 256 bytes, from %d senders to one worker.", rounds, messages, senders)
	payload := make([]byte, 256)
	for _, mode := range []struct {
		name             string
		inFlight, atOnce int
	}{{"waiting", 1, 1}, {"pipelined", pipelineDepth, prefetch}} {
		var sides []func() [2]float64
		for _, q := range brokers {
			must(b, q.limit(mode.atOnce))
			side := func() [2]float64 {
				sent := runLoad(b, senders*mode.inFlight, messages, func(_, c int) error { return q.publish(c%senders, payload) })
				began := time.Now()
				must(b, q.work(messages))
				return [2]float64{sent.rate, float64(messages) / time.Since(began).Seconds()}
			}
			side() // warms up
			sides = append(sides, side)
		}
		results := alternate(rounds, sides...)
		for step, name := range []string{"publishing", "work queue"} {
			var rates [2][]float64
			for side, all := range results {
				for _, r := range all {
					rates[side] = append(rates[side], r[step])
				}
			}
			t.ratioRow(name+", "+mode.name+" / RabbitMQ", "> 1x", rates[1], rates[0])
			t.row("  RabbitMQ / unibus", "", "%.0f / %.0f a second", median(rates[0]), median(rates[1]))
		}
	}
}

// startQueue publishes with the SDK, and works with a stock client through the gateway.
func (w *world) startQueue(b *testing.B, senders int, keep bus.Retention) broker {
	r := &roomBench{t: b, w: w}
	r.subscriber = r.member("worker", 2)
	for c := range senders {
		r.publishers = append(r.publishers, r.member("sender-"+strconv.Itoa(c), c%3+1))
	}
	r.room(gatewayRoom, bus.RoomOptions{Durable: true, Retention: keep})
	js, err := jetstream.NewWithAPIPrefix(w.ConnectNATS(b, 1, r.subscriber.Person), bus.JetStreamPrefix(r.subscriber.Key()))
	must(b, err)
	var jobs jetstream.Consumer
	return broker{
		publish: func(c int, payload []byte) error {
			_, err := r.publishers[c].rooms[gatewayRoom].Publish(b.Context(), "jobs", payload)
			return err
		},
		limit: func(atOnce int) (err error) {
			// MaxAckPending is RabbitMQ's prefetch: the next job follows an ack, and both are stored before it is delivered.
			jobs, err = js.CreateOrUpdateConsumer(b.Context(), gatewayStream, jetstream.ConsumerConfig{
				Durable: bus.SharedConsumerPrefix + "jobs", AckPolicy: jetstream.AckExplicitPolicy, MaxAckPending: atOnce,
				FilterSubject: bus.StoreTopic(gatewayRoom, "jobs"),
			})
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

func startRabbitMQ(b *testing.B, senders int) broker {
	urls := startRabbitNodes(b)
	open := func(node int) (ch *amqp.Channel) {
		cluster.WaitFor(b, 2*time.Minute, "RabbitMQ", func() error {
			conn, err := amqp.Dial(urls[node])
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
		cluster.WaitFor(b, time.Minute, "the queue on each node", func() error {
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

// startRabbitNodes starts three nodes that listen only on loopback, with their own port mapper, and returns their URLs.
func startRabbitNodes(b *testing.B) (urls []string) {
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
	external.Start(b, filepath.Join(bin, "epmd"), "-address", "127.0.0.1", "-port", strconv.Itoa(base))
	for i := 1; i <= 3; i++ {
		home, port := filepath.Join(dir, strconv.Itoa(i)), base+2*i
		config := fmt.Sprintf("listeners.tcp.1 = 127.0.0.1:%d\ndistribution.listener.interface = 127.0.0.1\n"+
			"log.console = true\nlog.file = false\ncluster_formation.peer_discovery_backend = classic_config\n", port)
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
			"RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS=+sbwt none +sbwtdcpu none +sbwtdio none", server)
		urls = append(urls, fmt.Sprintf("amqp://guest:guest@127.0.0.1:%d/", port))
	}
	return urls
}
