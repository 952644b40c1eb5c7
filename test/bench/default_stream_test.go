package bench

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/team"
)

// BenchmarkDefaultStream measures the stream of a program that names no number of replicas: on a lone nats-server with default
// settings, behind a proxy, and behind one with --replicas 3. It runs once, regardless of b.N.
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

	results := alternate(rounds,
		func() []float64 { return measureDefaultStream(b, lone, 1, messages) },
		func() []float64 { return measureDefaultStream(b, single, 1, messages) },
		func() []float64 { return measureDefaultStream(b, raised, 3, messages) },
	)
	out := table{os.Stdout}
	out.head("%d alternating rounds of %d messages of %d bytes.", rounds, messages, accountPayloadBytes)
	for column, name := range []string{"stored in batches", "consumed and acknowledged", "stored one after the other"} {
		rates := make([][]float64, len(results))
		for side := range results {
			for _, round := range results[side] {
				rates[side] = append(rates[side], round[column])
			}
		}
		out.ratioRow(name+": one replica / default server", "", rates[1], rates[0])
		out.ratioRow(name+": raised / default server", "", rates[2], rates[0])
		for i, side := range []string{"default server", "one replica", "raised"} {
			out.row("  a second, "+side, "", "%.0f (%.0f to %.0f)", median(rates[i]), slices.Min(rates[i]), slices.Max(rates[i]))
		}
	}
}

// measureDefaultStream uses a new stream, and one connection wherever its leader is, as an unchanged program does.
func measureDefaultStream(b *testing.B, nc *nats.Conn, wantReplicas, messages int) []float64 {
	js, err := jetstream.New(nc, jetstream.WithDefaultTimeout(stallTimeout))
	must(b, err)
	stream, err := js.CreateStream(b.Context(), jetstream.StreamConfig{Name: accountStream, Subjects: []string{"stored"}})
	must(b, err)
	defer func() { must(b, js.DeleteStream(b.Context(), accountStream)) }()
	if got := stream.CachedInfo().Config.Replicas; got != wantReplicas {
		b.Fatalf("the stream has %d replicas, want %d", got, wantReplicas)
	}
	s := &throughputSide{b: b, only: nc, stream: stream, payload: make([]byte, accountPayloadBytes)}
	return []float64{s.store(messages), s.consume(messages), s.storeInTurn(messages / 10)}
}
