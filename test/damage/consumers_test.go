package damage

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/test/cluster"
	"unibus.internal/test/fault"
	"unibus.internal/test/tier"
)

const (
	waitingJob, consumerStateFile, consumerLog, consumerSnapshot = "job", "state", "log", "snapshot"

	// victim is the node whose disk is damaged. It leads every consumer when that matters.
	victim = 3
	// cacheTime is longer than a server keeps a block in its memory.
	cacheTime = 15 * time.Second
)

// consumerCase is a room with a queue and a durable consumer, of which one file is damaged.
type consumerCase struct {
	kind, file string
	room       string
	policy     jetstream.DeliverPolicy
	consumers  map[string]jetstream.Consumer // by name on the servers

	stored    []uint64
	delivered map[string]map[uint64]int // how often each consumer has got each message
}

func (c *consumerCase) stream() string { return protocol.RoomStream(bus.RoomID(c.room)) }

type consumerWorld struct {
	*damageWorld
	gateway *nats.Conn
	cases   []*consumerCase
}

// newConsumerWorld makes the rooms of the cases. Each consumer has a snapshot, a log, and finished and waiting messages.
func newConsumerWorld(t *testing.T, cases []*consumerCase) *consumerWorld {
	w := &consumerWorld{damageWorld: newDamageWorld(t, cluster.Options{}), cases: cases}
	user, err := nats.Connect(w.URLs(w.NATSURL), append(w.Admin.Options(w.CA()), nats.MaxReconnects(-1), nats.IgnoreAuthErrorAbort(),
		nats.ReconnectWait(100*time.Millisecond), nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}))...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(user.Close)
	if w.gateway, err = sys.Connect(sys.ConnectOptions{
		URL: w.URLs(w.NATSURL), SeedFile: w.Seed("membership-gateway"), CAFile: w.CA(), Name: "test", Inbox: "_INBOX_gateway", Timeout: 5 * time.Second,
	}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(w.gateway.Close)
	for _, c := range cases {
		c.room = c.kind + "-" + c.file
		w.cli(0, "", "room", "create", c.room, "--jobs", "--max-bytes", "16MiB")
	}
	js, _ := jetstream.NewWithAPIPrefix(user, protocol.JetStreamPrefix(w.Admin.Key()))
	if err := user.ForceReconnect(); err != nil { // for the rights in the new rooms
		t.Fatal(err)
	}
	for _, c := range cases {
		c.consumers, c.delivered = map[string]jetstream.Consumer{}, map[string]map[uint64]int{}
		for name, owner := range map[string]string{protocol.SharedConsumerPrefix + "q": c.room, "mine": w.Admin.Key().NKey()} {
			c.delivered[owner+"~"+name] = map[uint64]int{}
			w.wait(time.Minute, "a consumer in "+c.room, func() (err error) {
				ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
				defer cancel()
				c.consumers[owner+"~"+name], err = js.CreateOrUpdateConsumer(ctx, c.stream(), jetstream.ConsumerConfig{
					Durable: name, AckPolicy: jetstream.AckExplicitPolicy, AckWait: 10 * time.Second, DeliverPolicy: c.policy,
					FilterSubject: "store." + c.room + ".*.text",
				})
				return err
			})
		}
	}
	w.addJobs(10)
	w.drain()
	w.Term(victim)
	w.waitHealthy()
	w.addJobs(10)
	w.drain()
	w.addJobs(30)
	return w
}

func (w *consumerWorld) addJobs(n int) {
	for _, c := range w.cases {
		for range n {
			c.stored = append(c.stored, w.store(c.stream(), "", fmt.Appendf(nil, "job-%d-%x", len(c.stored)+1, randomBytes(500))))
		}
	}
}

// fetch takes and acknowledges what each consumer has now.
func (w *consumerWorld) fetch() {
	var work sync.WaitGroup
	for _, c := range w.cases {
		for name, consumer := range c.consumers {
			if len(c.missing(name)) == 0 {
				continue
			}
			work.Go(func() {
				batch, err := consumer.Fetch(100, jetstream.FetchMaxWait(time.Second))
				if err != nil {
					return
				}
				for m := range batch.Messages() {
					if meta, err := m.Metadata(); err == nil && m.Ack() == nil {
						c.delivered[name][meta.Sequence.Stream]++
					}
				}
			})
		}
	}
	work.Wait()
}

func (c *consumerCase) missing(consumer string) []uint64 {
	return slices.DeleteFunc(slices.Clone(c.stored), func(seq uint64) bool { return c.delivered[consumer][seq] > 0 })
}

// drain waits until each consumer has got every message.
func (w *consumerWorld) drain() {
	w.t.Helper()
	w.wait(3*time.Minute, "every message to be delivered", func() (err error) {
		w.fetch()
		for _, c := range w.cases {
			for name := range c.consumers {
				if missing := c.missing(name); len(missing) > 0 {
					err = errors.Join(err, fmt.Errorf("%s: %s has skipped %v", c.room, name, missing))
				}
			}
		}
		return err
	})
}

// leadFrom makes a node the leader of all consumers.
func (w *consumerWorld) leadFrom(node int) {
	w.t.Helper()
	w.wait(2*time.Minute, w.Node(node)+" to lead all consumers", func() (err error) {
		for _, c := range w.cases {
			for name := range c.consumers {
				info, infoErr := w.gateway.Request("$JS.API.CONSUMER.INFO."+c.stream()+"."+name, nil, time.Second)
				if infoErr != nil || !bytes.Contains(info.Data, fmt.Appendf(nil, `"leader":%q`, w.Node(node))) {
					_, err = w.gateway.Request("$JS.API.CONSUMER.LEADER.STEPDOWN."+c.stream()+"."+name,
						fmt.Appendf(nil, `{"placement":{"preferred":%q}}`, w.Node(node)), time.Second)
					err = errors.Join(errors.New(name+" has another leader"), err)
				}
			}
		}
		return err
	})
}

// filesOf returns the files of a case on the victim: the block of the jobs, or one file of each consumer.
func (w *consumerWorld) filesOf(c *consumerCase) (paths []string) {
	streamDir, _ := fault.ReplicaDirs(w.Cluster, victim, c.stream())
	switch c.file {
	case waitingJob:
		paths = []string{filepath.Join(streamDir, "msgs", "1.blk")}
	case consumerStateFile:
		paths, _ = filepath.Glob(filepath.Join(streamDir, "obs", "*", "o.dat"))
	default:
		groups, _ := filepath.Glob(filepath.Join(w.StoreDir(victim), "jetstream", "SYS", "_js_", "C-*", "meta.inf"))
		for _, meta := range groups {
			if data, _ := os.ReadFile(meta); strings.Contains(string(data), `"stream":"`+c.stream()+`"`) {
				pattern := map[string]string{consumerLog: "msgs/*.blk", consumerSnapshot: "snapshots/snap.*[0-9]"}[c.file]
				found, _ := filepath.Glob(filepath.Join(filepath.Dir(meta), pattern))
				paths = append(paths, found...)
			}
		}
	}
	paths = slices.DeleteFunc(paths, func(path string) bool { info, err := os.Stat(path); return err != nil || info.Size() == 0 })
	if len(paths) == 0 {
		w.t.Fatalf("%s has no such file", c.room)
	}
	return paths
}

func (w *consumerWorld) damageAll() {
	for _, c := range w.cases {
		for _, path := range w.filesOf(c) {
			if c.kind == "flip" && c.file == consumerStateFile {
				data, _ := os.ReadFile(path)
				fault.Overwrite(w.t, path, 5, []byte{data[5] ^ 32}) // the newest delivered message: 52 in place of 20
			} else {
				fault.DamageFile(w.t, c.kind, path)
			}
		}
	}
}

// coolDown waits until the servers must read the jobs from their disks.
func (w *consumerWorld) coolDown() {
	cluster.Hold(w.t, cacheTime, "no damage", func() error {
		if found := w.notices(victim); len(found) > 0 {
			return fmt.Errorf("%v", found)
		}
		return nil
	})
}

// TestDamageMatrixOfConsumers damages one node: truncate, zero, flip or delete × a waiting job, or a consumer's state,
// Raft log or snapshot × while the node is stopped or running. That node leads the queues and durable consumers whenever it
// can. Each must deliver every message.
func TestDamageMatrixOfConsumers(t *testing.T) {
	tier.Long(t, tier.Disk)
	t.Parallel()
	for _, state := range []string{"stopped", "running"} {
		t.Run(state, func(t *testing.T) {
			t.Parallel()
			var cases []*consumerCase
			for _, kind := range []string{"truncate", "zero", "flip", "delete"} {
				for _, file := range []string{waitingJob, consumerStateFile, consumerLog, consumerSnapshot} {
					cases = append(cases, &consumerCase{kind: kind, file: file})
				}
			}
			w := newConsumerWorld(t, cases)
			w.leadFrom(victim)
			w.coolDown()
			if state == "running" {
				w.damageAll()
				w.drain()
				w.waitSettled()
				w.addJobs(10)
				w.Kill(victim) // now the server reads the consumers' files
			} else {
				w.Kill(victim)
				w.damageAll()
			}
			w.waitSettled()
			w.leadFrom(victim)
			w.drain()
			for _, c := range cases {
				isFound := w.notices(victim)[c.stream()] != ""
				t.Logf("%s: reported: %v; the first waiting job was delivered %d times", c.room, isFound, c.delivered[c.room+"~shared-q"][21])
				mustBeFound := c.kind == "flip" && (c.file != waitingJob) == (state == "stopped")
				if mustBeFound && !isFound {
					t.Errorf("%s: the operator is not told", c.room)
				}
			}
			w.repairAll()
		})
	}
}

// A consumer that was to begin with new messages cannot be rewound. The job that it has skipped becomes a dead letter, and
// status names the durable consumer.
func TestSkipThatCannotBeUndoneIsReported(t *testing.T) {
	tier.Long(t, tier.Disk)
	t.Parallel()
	c := &consumerCase{kind: "flip", file: waitingJob, policy: jetstream.DeliverLastPolicy}
	w := newConsumerWorld(t, []*consumerCase{c})
	w.leadFrom(victim)
	w.coolDown()
	block := w.filesOf(c)[0]
	data, _ := os.ReadFile(block)
	at := bytes.Index(data, []byte("job-30-")) + 100
	fault.Overwrite(t, block, at, []byte{data[at] ^ 1})
	w.fetch()
	if missing := c.missing(c.room + "~shared-q"); !slices.Equal(missing, []uint64{30}) {
		t.Fatalf("the queue lacks %v, and should have skipped job 30", missing)
	}
	w.cli(0, "job-30-", "history", c.room, "--topic", bus.DeadLetterTopics("q"))
	w.cli(0, "~mine may have skipped messages from 30 on", "cluster", "status")
	if r := w.CLI("history", c.room, "--topic", bus.DeadLetterTopics("q"), "--json"); strings.Count(r.Stdout, "\n") != 1 {
		t.Errorf("want one dead letter:\n%s", r.Stdout)
	}
}
