package accounts

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
)

// copySite is a plain NATS installation, and the account of unibus into which it moves.
type copySite struct {
	*backupSite
	t         *testing.T
	account   string
	url       string
	old, here jetstream.JetStream
}

// startCopySite starts one or three plain servers.
func startCopySite(t *testing.T, site *backupSite, account, program string, servers int) copySite {
	t.Helper()
	var ports, routes []string
	for range servers {
		ports = append(ports, cluster.Loopback(cluster.FreePort(t)))
		routes = append(routes, "nats://"+cluster.Loopback(cluster.FreePort(t)))
	}
	for i := range servers {
		dir := t.TempDir()
		config := fmt.Sprintf("listen: %q\nserver_name: old%d\nserver_tags: [ssd]\njetstream {store_dir: %q}\nmax_payload: 2MB\n", ports[i], i, dir)
		if servers > 1 {
			config += fmt.Sprintf("cluster {name: old, listen: %q, routes: [%s]}\n", strings.TrimPrefix(routes[i], "nats://"), strings.Join(routes, ","))
		}
		noError(t, os.WriteFile(filepath.Join(dir, "nats.conf"), []byte(config), 0o600))
		external.Start(t, program, "-c", filepath.Join(dir, "nats.conf"))
	}
	s := copySite{backupSite: site, t: t, account: account, url: "nats://" + ports[0], here: site.enter(t, 1, account)}
	var nc *nats.Conn
	cluster.WaitReady(t, time.Minute, "the old server", func() (err error) {
		nc, err = nats.Connect(s.url)
		return err
	})
	t.Cleanup(nc.Close)
	var err error
	s.old, err = jetstream.New(nc, jetstream.WithDefaultTimeout(30*time.Second))
	noError(t, err)
	eventually(t, "the old JetStream", func(ctx context.Context) error {
		_, err := s.old.CreateStream(ctx, jetstream.StreamConfig{Name: "READY", Replicas: servers})
		return errors.Join(err, s.old.DeleteStream(ctx, "READY"))
	})
	return s
}

// run runs a subtest.
func (s copySite) run(name string, test func(s copySite)) {
	s.t.Run(name, func(t *testing.T) {
		s.t = t
		test(s)
	})
}

func (s copySite) args(verb string, more ...string) []string {
	return append([]string{"migrate", verb, s.account, "--from", s.url, "--yes"}, more...)
}

// migrate runs migrate copy or migrate check, and wants an exit code and some words.
func (s copySite) migrate(line string, code int, words ...string) cluster.Result {
	s.t.Helper()
	args := strings.Fields(line)
	began := time.Now()
	r := s.In(s.t).CLI(s.args(args[0], args[1:]...)...)
	s.t.Logf("migrate %s: exit %d after %s\n%s%s", line, r.Code, time.Since(began).Round(time.Millisecond), r.Stdout, r.Stderr)
	if r.Code != code {
		s.t.Errorf("migrate %s: exit %d, want %d", line, r.Code, code)
	}
	for _, word := range words {
		if !strings.Contains(r.Stdout+r.Stderr, word) {
			s.t.Errorf("migrate %s does not say %q", line, word)
		}
	}
	return r
}

// wantDone runs migrate copy, and wants these actions for some streams.
func (s copySite) wantDone(line string, want map[string]string) {
	s.t.Helper()
	var report struct {
		Streams []struct{ Stream, Done string }
	}
	r := s.In(s.t).CLI(s.args("copy", append(strings.Fields(line), "--json")...)...)
	err := json.Unmarshal([]byte(r.Stdout), &report)
	s.t.Logf("migrate copy %s: %s%s", line, strings.Join(strings.Fields(r.Stdout), " "), r.Stderr)
	if err != nil || r.Code != 0 {
		s.t.Errorf("exit %d, %v", r.Code, err)
	}
	got := map[string]string{}
	for _, stream := range report.Streams {
		got[stream.Stream] = stream.Done
	}
	for name, action := range want {
		if got[name] != action {
			s.t.Errorf("%s is %q, want %s", name, got[name], action)
		}
	}
}

func (s copySite) stream(js jetstream.JetStream, name string) jetstream.Stream {
	s.t.Helper()
	stream, err := js.Stream(s.t.Context(), name)
	noError(s.t, err)
	return stream
}

func (s copySite) create(config jetstream.StreamConfig) jetstream.Stream {
	s.t.Helper()
	stream, err := s.old.CreateStream(s.t.Context(), config)
	noError(s.t, err)
	return stream
}

func (s copySite) publish(js jetstream.JetStream, subject string) {
	s.t.Helper()
	_, err := js.Publish(s.t.Context(), subject, []byte(confidential))
	noError(s.t, err)
}

func (s copySite) waitForLastSeq(js jetstream.JetStream, name string, last uint64) {
	s.t.Helper()
	eventually(s.t, "the messages of "+name, func(ctx context.Context) error {
		stream, err := js.Stream(ctx, name)
		if err == nil && stream.CachedInfo().State.LastSeq < last {
			err = fmt.Errorf("%+v", stream.CachedInfo().State)
		}
		return err
	})
}

// messages returns all that a stream stores, without the header of sources.
func (s copySite) messages(js jetstream.JetStream, name string) []string {
	s.t.Helper()
	stream := s.stream(js, name)
	state := stream.CachedInfo().State
	lines := []string{fmt.Sprintf("%d messages up to %d", state.Msgs, state.LastSeq)}
	for seq := max(state.FirstSeq, 1); seq <= state.LastSeq; seq++ {
		m, err := stream.GetMsg(s.t.Context(), seq)
		if errors.Is(err, jetstream.ErrMsgNotFound) {
			continue
		}
		noError(s.t, err)
		lines = append(lines, fmt.Sprint(m.Sequence, m.Subject, m.Time.UnixNano(), m.Header.Get("Number"), sha256.Sum256(m.Data)))
	}
	return lines
}

func (s copySite) wantSame(names ...string) {
	s.t.Helper()
	for _, name := range names {
		if old, here := s.messages(s.old, name), s.messages(s.here, name); !slices.Equal(old, here) {
			s.t.Errorf("%s has\n%s\nin the old cluster, and\n%s", name, strings.Join(old, "\n"), strings.Join(here, "\n"))
		}
	}
}

// describeOld returns the settings and states of the old streams and consumers.
func (s copySite) describeOld() (lines []string) {
	s.t.Helper()
	for info := range s.old.ListStreams(s.t.Context()).Info() {
		config, _ := json.Marshal(info.Config)
		lines = append(lines, fmt.Sprint(string(config), info.State.Msgs, info.State.FirstSeq, info.State.LastSeq))
		for c := range s.stream(s.old, info.Config.Name).ListConsumers(s.t.Context()).Info() {
			config, _ := json.Marshal(c.Config)
			lines = append(lines, fmt.Sprint(c.Stream, string(config), c.Delivered.Consumer, c.AckFloor.Consumer, c.NumAckPending))
		}
	}
	slices.Sort(lines)
	return lines
}

// watchRequests returns the subjects of the requests that clients make to the old JetStream while do runs.
func (s copySite) watchRequests(do func()) (subjects []string) {
	s.t.Helper()
	seen := make(chan *nats.Msg, 10_000)
	sub, err := s.old.Conn().ChanSubscribe("$JS.API.>", seen)
	noError(s.t, err)
	noError(s.t, s.old.Conn().Flush())
	do()
	noError(s.t, errors.Join(s.old.Conn().Flush(), sub.Unsubscribe()))
	for len(seen) > 0 {
		if m := <-seen; strings.HasPrefix(m.Reply, nats.InboxPrefix) {
			subjects = append(subjects, m.Subject)
		}
	}
	return slices.Compact(slices.Sorted(slices.Values(subjects)))
}

// take makes a consumer in the old cluster, fetches count messages, and acknowledges all but those with the sequences in left.
func (s copySite) take(stream jetstream.Stream, config jetstream.ConsumerConfig, count int, left ...uint64) {
	s.t.Helper()
	config.AckWait = 3 * time.Second
	consumer, err := stream.CreateOrUpdateConsumer(s.t.Context(), config)
	noError(s.t, err)
	// In a cluster, a new consumer may not take the first request.
	eventually(s.t, "the messages for "+config.Durable, func(ctx context.Context) error {
		if count == 0 {
			return nil
		}
		batch, err := consumer.Fetch(count, jetstream.FetchMaxWait(2*time.Second))
		if err != nil {
			return err
		}
		for m := range batch.Messages() {
			count--
			meta, err := m.Metadata()
			noError(s.t, err)
			if !slices.Contains(left, meta.Sequence.Stream) {
				noError(s.t, m.DoubleAck(ctx))
			}
		}
		if count > 0 {
			return fmt.Errorf("%d are missing: %w", count, batch.Error())
		}
		return nil
	})
}

// wantLeft wants a consumer in unibus to get exactly the messages with these sequences.
func (s copySite) wantLeft(stream, name string, want ...uint64) {
	s.t.Helper()
	consumer, err := s.here.Consumer(s.t.Context(), stream, name)
	noError(s.t, err)
	var got []uint64
	eventually(s.t, "the end of consumer "+name, func(ctx context.Context) error {
		batch, err := consumer.Fetch(100, jetstream.FetchMaxWait(time.Second))
		if err != nil {
			return err
		}
		for m := range batch.Messages() {
			meta, _ := m.Metadata()
			got = append(got, meta.Sequence.Stream)
			noError(s.t, m.DoubleAck(ctx))
		}
		info, err := consumer.Info(ctx)
		if err == nil && int(info.NumPending)+info.NumAckPending > 0 {
			err = fmt.Errorf("it has got %v: %+v", got, info)
		}
		return err
	})
	if slices.Sort(got); !slices.Equal(slices.Compact(got), want) {
		s.t.Errorf("consumer %s of %s gets %v, want %v", name, stream, got, want)
	}
}
