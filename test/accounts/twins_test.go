package accounts

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/controls"
	"unibus.internal/test/tier"
)

// Random streams with sources, mirrors, thresholds and delayed messages are restored or moved, and then live on through changes of all
// leaders and restarts of all nodes. Their contents and deliveries stay those of twins on a plain server, which were never copied.
func TestCopiedStreamsLiveLikeTheirTwins(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	compareWithTwins(t, cluster.Binaries(t))
}

// The same holds for streams that are uploaded to a pair of replicas and handed over, as those with many messages are.
func TestHandedOverStreamsLiveLikeTheirTwins(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	compareWithTwins(t, cluster.Binaries(t, controls.Edit{
		File: "cli/unibusctl/internal/data/streamio/handover.go", Old: "minPairMessages = 2000", New: "minPairMessages = 0",
	}))
}

func compareWithTwins(t *testing.T, programs string) {
	site := startBackupSiteWith(t, cluster.Options{Bin: programs, Accounts: []string{"restored streams=50", "moved streams=50"}})
	start := func(account string, n uint64) *twinWorld {
		s := startCopySite(t, site, account, filepath.Join(site.Bin, "nats-server"), 1)
		return &twinWorld{copySite: s, random: rand.New(rand.NewPCG(tier.Seed(t), n))}
	}

	restored := start("restored", 1)
	restored.sides = []jetstream.JetStream{restored.old, restored.here}
	restored.populate()
	site.mustCreate(t, "twins.backup")
	for _, s := range slices.Backward(restored.streams) {
		noError(t, restored.here.DeleteStream(t.Context(), s.config.Name))
	}
	r := site.want(t, 0, site.restore("twins.backup", "--account", "restored"))
	t.Log(r.Stdout, r.Stderr)
	restored.acceptWarnings(r.Stderr)

	moved := start("moved", 2)
	moved.sides = []jetstream.JetStream{moved.old}
	moved.populate()
	moved.migrate("copy", 0)
	r = moved.migrate("copy --final", 0)
	if strings.Contains(r.Stderr, "goes back") {
		t.Error("a consumer has lost its state, although a single server tells it")
	}
	moved.sides = append(moved.sides, moved.here)
	moved.acceptWarnings(r.Stderr)

	for _, node := range site.Nodes() {
		for _, w := range []*twinWorld{restored, moved} {
			w.changeLeaders(node) // first, so that no new message has carried a position to the other replicas
			w.liveOn()
		}
	}
	for _, node := range site.Nodes() {
		site.Term(node)
		site.StartNode(node)
		site.WaitHealthy(2 * time.Minute)
		for _, w := range []*twinWorld{restored, moved} {
			w.here = site.enter(t, node, w.account)
			w.sides[1] = w.here
			w.liveOn()
		}
	}
}

// twinWorld has the same streams on a plain server, and in an account.
type twinWorld struct {
	copySite
	random  *rand.Rand
	sides   []jetstream.JetStream // the plain server, and the account once it has the streams
	streams []*twinStream         // origins first
}

type twinStream struct {
	config    jetstream.StreamConfig
	origin    *twinStream
	lastSeq   uint64
	consumers []*twinConsumer
}

type twinConsumer struct {
	config jetstream.ConsumerConfig
	fates  map[string]fate // of the messages that it has had, by their bodies
	// mayRepeat are the messages that a warning allows it to get once more.
	mayRepeat map[string]fate
}

// fate is what a worker does with a message, as often as it gets it.
type fate int

const (
	finished fate = iota
	delayed
	ignored
)

func (w *twinWorld) populate() {
	const limits, interest, queue = jetstream.LimitsPolicy, jetstream.InterestPolicy, jetstream.WorkQueuePolicy
	for n, retention := range []jetstream.RetentionPolicy{limits, interest, queue, oneOf(w.random, limits, interest)} {
		name := fmt.Sprint("S", n)
		origin := w.addStream(jetstream.StreamConfig{Name: name, Subjects: []string{name + ".*"}, Retention: retention, Replicas: 3}, nil)
		source := func(of *twinStream, retention jetstream.RetentionPolicy) *twinStream {
			return w.addStream(jetstream.StreamConfig{
				Name: fmt.Sprint(of.config.Name, "_", retention), Retention: retention, Sources: []*jetstream.StreamSource{{Name: of.config.Name}},
			}, of)
		}
		w.addConsumers(source(origin, queue))
		if retention == queue { // it has room for one reader
			continue
		}
		w.addConsumers(origin)
		middle := source(origin, limits)
		if n == 1 || w.random.IntN(2) == 0 {
			middle = w.addStream(jetstream.StreamConfig{Name: name + "_mirror", Mirror: &jetstream.StreamSource{Name: name}}, origin)
		}
		w.addConsumers(source(middle, oneOf(w.random, limits, interest)))
	}
	w.waitForReaders()
	for range 2 {
		w.publishMore()
		for i, s := range w.streams {
			for _, c := range s.consumers {
				if i == 1 { // this queue finishes all its jobs, so that no message says where its source is
					w.work(s, c, math.MaxInt, finished)
				} else {
					w.work(s, c, w.random.IntN(12), finished, finished, finished, delayed, ignored)
				}
			}
		}
	}
	w.wantSameContents()
}

func (w *twinWorld) addStream(config jetstream.StreamConfig, origin *twinStream) *twinStream {
	config.Replicas = cmp.Or(config.Replicas, oneOf(w.random, 3, 3, 3, 1))
	config.ConsumerLimits.InactiveThreshold = oneOf(w.random, 0, 0, 0, 2*time.Hour)
	s := &twinStream{config: config, origin: origin}
	w.streams = append(w.streams, s)
	for _, js := range w.sides {
		config := s.config
		if js == w.old {
			config.Replicas = 1
		}
		eventually(w.t, "stream "+config.Name, func(ctx context.Context) error {
			_, err := js.CreateStream(ctx, config)
			return err
		})
	}
	return s
}

func (w *twinWorld) addConsumers(s *twinStream) {
	count := 1 + w.random.IntN(2)
	if s.config.Retention == jetstream.WorkQueuePolicy {
		count = 1
	}
	for n := range count {
		c := &twinConsumer{fates: map[string]fate{}, config: jetstream.ConsumerConfig{
			Durable: fmt.Sprint("c", n), AckWait: time.Hour, InactiveThreshold: oneOf(w.random, 0, time.Hour), Replicas: oneOf(w.random, 0, s.config.Replicas),
		}}
		if n > 0 {
			c.config.FilterSubject = oneOf(w.random, "", "*.a")
			c.config.DeliverPolicy = oneOf(w.random, jetstream.DeliverAllPolicy, jetstream.DeliverNewPolicy)
		}
		if len(w.sides) == 1 {
			c.config.Replicas = 0
		}
		s.consumers = append(s.consumers, c)
		for _, js := range w.sides {
			config := c.config
			if js == w.old {
				config.Replicas = 0
			}
			eventually(w.t, "a consumer", func(ctx context.Context) error {
				_, err := js.CreateConsumer(ctx, s.config.Name, config)
				return err
			})
		}
	}
}

// waitForReaders waits until each mirror and source has its consumer, before which an interest stream keeps nothing for it.
func (w *twinWorld) waitForReaders() {
	for _, js := range w.sides {
		for _, s := range w.streams {
			eventually(w.t, "the origin of "+s.config.Name, func(ctx context.Context) error {
				stream, err := js.Stream(ctx, s.config.Name)
				if err != nil {
					return err
				}
				info := stream.CachedInfo()
				if slices.ContainsFunc(append(info.Sources, info.Mirror), func(o *jetstream.StreamSourceInfo) bool { return o != nil && o.Active < 0 }) {
					return errors.New("it has not answered")
				}
				return nil
			})
		}
	}
}

// acceptWarnings also checks that each consumer has its own settings, so that its program can create it again.
func (w *twinWorld) acceptWarnings(warnings string) {
	for _, s := range w.streams {
		for _, c := range s.consumers {
			about := fmt.Sprintf(" %s: consumer %s ", s.config.Name, c.config.Durable)
			if strings.Contains(warnings, about+"goes back") {
				c.mayRepeat = maps.Clone(c.fates)
			}
			if c.config.InactiveThreshold > 0 && !strings.Contains(warnings, about+"has inactive_threshold 1h0m0s") {
				w.t.Errorf("%s:%sis not named with its threshold", w.account, about)
			}
			if _, err := w.here.CreateConsumer(w.t.Context(), s.config.Name, c.config); err != nil {
				w.t.Errorf("%s:%scannot be created again: %v", w.account, about, err)
			}
		}
	}
}

func (w *twinWorld) liveOn() {
	w.publishMore()
	for _, s := range w.streams {
		for _, c := range s.consumers {
			w.work(s, c, math.MaxInt, finished, finished, finished, finished, delayed)
		}
	}
	w.wantSameContents()
}

// publishMore returns when the new messages have reached all streams.
func (w *twinWorld) publishMore() {
	for _, s := range w.streams {
		if s.origin != nil {
			s.lastSeq = s.origin.lastSeq
			continue
		}
		for range 1 + w.random.IntN(6) {
			s.lastSeq++
			subject, body := s.config.Name+oneOf(w.random, ".a", ".b"), fmt.Sprint(s.lastSeq)
			for _, js := range w.sides {
				eventually(w.t, "a message in "+subject, func(ctx context.Context) error {
					// A message ID would let a source drop what it gets again. The expected sequence makes a repeat as harmless.
					_, err := js.Publish(ctx, subject, []byte(body), jetstream.WithExpectLastSequence(s.lastSeq-1))
					if err != nil && strings.HasSuffix(err.Error(), "wrong last sequence: "+body) {
						return nil
					}
					return err
				})
			}
		}
	}
	for _, s := range w.streams {
		for _, js := range w.sides {
			w.waitForLastSeq(js, s.config.Name, s.lastSeq)
		}
	}
}

// work lets a consumer take up to limit messages on each side, and compares them.
func (w *twinWorld) work(s *twinStream, c *twinConsumer, limit int, fates ...fate) {
	want, wantOpen := w.takeMessages(w.old, s, c, limit, 0, fates)
	if len(w.sides) == 1 {
		return
	}
	got, open := w.takeMessages(w.here, s, c, limit, len(want), fates)
	unexcused := slices.DeleteFunc(slices.Clone(got), func(body string) bool {
		_, isExcused := c.mayRepeat[body]
		delete(c.mayRepeat, body)
		return isExcused
	})
	c.mayRepeat = nil
	if !slices.Equal(unexcused, want) || open != wantOpen {
		w.t.Fatalf("%s: %s of %s gets %s and has %d unacknowledged; its twin gets %s and has %d",
			w.account, c.config.Durable, s.config.Name, got, open, want, wantOpen)
	}
}

// takeMessages returns the bodies of the deliveries, and how many messages are unacknowledged afterwards.
func (w *twinWorld) takeMessages(js jetstream.JetStream, s *twinStream, c *twinConsumer, limit, least int, fates []fate) (got []string, open int) {
	eventually(w.t, fmt.Sprintf("%s: the messages for %s of %s", w.account, c.config.Durable, s.config.Name), func(ctx context.Context) error {
		for {
			consumer, err := js.Consumer(ctx, s.config.Name, c.config.Durable)
			if err != nil {
				return err
			}
			info := consumer.CachedInfo()
			open = info.NumAckPending
			count := min(limit-len(got), int(info.NumPending))
			isLeaderless := js != w.old && (info.Cluster == nil || info.Cluster.Leader == "")
			switch {
			case isLeaderless, count == 0 && len(got) < least:
				return fmt.Errorf("it has got %s: %+v", got, info)
			case count == 0:
				return nil
			}
			batch, err := consumer.Fetch(count, jetstream.FetchMaxWait(8*time.Second))
			if err != nil {
				return err
			}
			for m := range batch.Messages() {
				body := string(m.Data())
				got = append(got, body)
				if _, isKnown := c.fates[body]; !isKnown {
					c.fates[body] = oneOf(w.random, fates...)
				}
				w.settle(js, m, c.fates[body])
			}
		}
	})
	return got, open
}

func (w *twinWorld) settle(js jetstream.JetStream, m jetstream.Msg, f fate) {
	if f == ignored {
		return
	}
	reply := map[fate]string{finished: "+ACK", delayed: fmt.Sprintf(`-NAK {"delay":%d}`, 24*time.Hour)}[f]
	eventually(w.t, "the response to "+reply, func(ctx context.Context) error {
		_, err := js.Conn().RequestWithContext(ctx, m.Reply(), []byte(reply))
		return err
	})
}

// wantSameContents waits, because a stream removes a message a moment after its last acknowledgement.
func (w *twinWorld) wantSameContents() {
	for _, s := range w.streams {
		eventually(w.t, w.account+": the contents of "+s.config.Name, func(ctx context.Context) error {
			isDrained := s.config.Retention == jetstream.WorkQueuePolicy && len(s.consumers) == 0 // by its source
			var twin []string
			for _, js := range w.sides {
				lines, err := readContents(ctx, js, s.config.Name)
				if js == w.old {
					twin = lines
				}
				if err != nil || (isDrained && len(lines) > 1) || !slices.Equal(lines, twin) {
					return fmt.Errorf("it has %q, and its twin %q (%w)", lines, twin, err)
				}
			}
			return nil
		})
	}
}

func readContents(ctx context.Context, js jetstream.JetStream, name string) (lines []string, err error) {
	stream, err := js.Stream(ctx, name)
	if err != nil {
		return nil, err
	}
	lines = []string{fmt.Sprint("up to ", stream.CachedInfo().State.LastSeq)}
	for seq := uint64(1); ; {
		m, err := stream.GetMsg(ctx, seq, jetstream.WithGetMsgSubject(">"))
		if errors.Is(err, jetstream.ErrMsgNotFound) {
			return lines, nil
		}
		if err != nil {
			return nil, err
		}
		lines = append(lines, fmt.Sprintf("%d %s %s", m.Sequence, m.Subject, m.Data))
		seq = m.Sequence + 1
	}
}

// changeLeaders makes one node lead all replicated streams and their consumers.
func (w *twinWorld) changeLeaders(node int) {
	want := fmt.Sprint("n", node)
	for _, s := range w.streams {
		name := s.config.Name
		if w.stream(w.here, name).CachedInfo().Config.Replicas == 1 {
			continue
		}
		makeLeader(w.t, w.here, name, node)
		for _, c := range s.consumers {
			eventually(w.t, want+" to lead a consumer of "+name, func(ctx context.Context) error {
				ctx, cancel := context.WithTimeout(ctx, 2*time.Second) // a request during an election gets no response
				defer cancel()
				consumer, err := w.here.Consumer(ctx, name, c.config.Durable)
				if err != nil || consumer.CachedInfo().Cluster.Leader == want {
					return err
				}
				request := fmt.Appendf(nil, `{"placement":{"preferred":%q}}`, want)
				_, err = w.here.Conn().RequestWithContext(ctx, "$JS.API.CONSUMER.LEADER.STEPDOWN."+name+"."+c.config.Durable, request)
				return errors.Join(errors.New("another node leads"), err)
			})
		}
	}
}
