package bench

import (
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/team"
)

// BenchmarkDefaultStream measures the stream of a program that names no number of replicas: on a lone nats-server with default
// settings, behind a proxy, and behind one with --replicas 3. It also measures the two ways to speed up a single replica:
// atomic batches and persist_mode async. It runs once, regardless of b.N.
func BenchmarkDefaultStream(b *testing.B) {
	rounds := sized(5, 1)
	messages := sized(5000, 200)
	user := team.NewPerson(b, "app")
	c := startWithAccount(b, user)
	dir := cluster.TempDir(b) // on the disk of the nodes
	token := filepath.Join(dir, "token")
	if r := c.CLI("token", "create", "--account", "shop", "--user", user.Name, "--out", token); r.Code != 0 {
		b.Fatal(r.Stderr)
	}
	conf := filepath.Join(dir, "plain.conf")
	must(b, os.WriteFile(conf, []byte("jetstream: enabled\n"), 0o600))
	lone, err := nats.Connect(external.StartPlainNATS(b, filepath.Join(c.Bin, "nats-server"), conf, "--store_dir", dir))
	must(b, err)
	defer lone.Close()
	single := team.StartTokenProxy(b, c, "shop", token).Connect()
	raised := team.StartTokenProxy(b, c, "shop", token, "--replicas", "3").Connect()

	sides := []string{"default server", "one replica", "raised", "async"}
	results := alternate(rounds,
		func() []float64 { return measureDefaultStream(b, lone, 1, jetstream.DefaultPersistMode, messages) },
		func() []float64 { return measureDefaultStream(b, single, 1, jetstream.DefaultPersistMode, messages) },
		func() []float64 { return measureDefaultStream(b, raised, 3, jetstream.DefaultPersistMode, messages) },
		func() []float64 { return measureDefaultStream(b, single, 1, jetstream.AsyncPersistMode, messages) },
	)
	ratesOf := func(side, workload int) (rates []float64) {
		for _, round := range results[side] {
			if workload < len(round) {
				rates = append(rates, round[workload])
			}
		}
		return rates
	}
	out := table{os.Stdout}
	out.head("%d alternating rounds of %d messages of %d bytes.", rounds, messages, accountPayloadBytes)
	for workload, w := range []struct {
		name     string
		baseline int // the default server's workload to compare with
	}{
		{"stored in batches", 0},
		{"consumed and acknowledged", 1},
		{"stored one after the other", 2},
		{"stored in atomic batches of 100", 0},
		{"stored in atomic batches of 500", 0},
	} {
		for i, side := range sides {
			rates := ratesOf(i, workload)
			if len(rates) == 0 {
				continue
			}
			if i > 0 {
				out.ratioRow(w.name+": "+side+" / default server", "", rates, ratesOf(0, w.baseline))
			}
			out.row(w.name+": a second, "+side, "", "%.0f (%.0f to %.0f)", median(rates), slices.Min(rates), slices.Max(rates))
		}
	}
}

// measureDefaultStream uses a new stream, and one connection wherever its leader is, as an unchanged program does. An async stream
// doesn't support atomic batches, so it has two results fewer.
func measureDefaultStream(b *testing.B, nc *nats.Conn, wantReplicas int, mode jetstream.PersistModeType, messages int) []float64 {
	js, err := jetstream.New(nc, jetstream.WithDefaultTimeout(stallTimeout))
	must(b, err)
	stream, err := js.CreateStream(b.Context(), jetstream.StreamConfig{Name: accountStream, Subjects: []string{"stored"}, PersistMode: mode})
	must(b, err)
	defer func() { must(b, js.DeleteStream(b.Context(), accountStream)) }()
	config := stream.CachedInfo().Config
	if config.Replicas != wantReplicas || config.PersistMode != mode {
		b.Fatalf("the stream has %d replicas and mode %v, want %d and %v", config.Replicas, config.PersistMode, wantReplicas, mode)
	}
	s := &throughputSide{b: b, only: nc, stream: stream, payload: make([]byte, accountPayloadBytes)}
	rates := []float64{s.store(messages), s.consume(messages), s.storeInTurn(messages / 10)}
	if mode == jetstream.AsyncPersistMode {
		return rates
	}
	config.AllowAtomicPublish = true
	_, err = js.UpdateStream(b.Context(), config)
	must(b, err)
	return append(rates, s.storeAtomically(js, messages, 100), s.storeAtomically(js, messages, 500))
}

// storeAtomically replaces the content of the stream. It waits for each batch's acknowledgement before it starts the next batch.
func (s *throughputSide) storeAtomically(js jetstream.JetStream, messages, batchSize int) float64 {
	ctx := s.b.Context()
	must(s.b, s.stream.Purge(ctx))

	began := time.Now()
	for i := range messages {
		sequence := i%batchSize + 1
		m := &nats.Msg{Subject: "stored", Data: s.payload, Header: nats.Header{
			"Nats-Batch-Id":       {strconv.Itoa(i / batchSize)},
			"Nats-Batch-Sequence": {strconv.Itoa(sequence)},
		}}
		var err error
		if sequence == batchSize || i == messages-1 {
			m.Header.Set("Nats-Batch-Commit", "1")
			_, err = js.PublishMsg(ctx, m)
		} else {
			err = js.Conn().PublishMsg(m)
		}
		if err != nil {
			s.b.Fatal(err)
		}
	}
	took := time.Since(began)

	info, err := s.stream.Info(ctx)
	must(s.b, err)
	if info.State.Msgs != uint64(messages) {
		s.b.Fatalf("%d of %d messages are stored", info.State.Msgs, messages)
	}
	return float64(messages) / took.Seconds()
}
