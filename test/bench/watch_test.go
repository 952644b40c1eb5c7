package bench

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
)

// BenchmarkWatchedAccount fills an account on this build and on the last release, times pages and scrapes, and compares the
// account's throughput while both are scraped and this one's pages are read. It runs once, regardless of b.N.
func BenchmarkWatchedAccount(b *testing.B) {
	b.Run("three-replicas", func(b *testing.B) { measureWatching(b, sized(100, 2), 10, 3) })
	b.Run("one-replica", func(b *testing.B) { measureWatching(b, sized(40, 2), sized(250, 10), 1) })
}

// watchedSide is one of the compared clusters.
type watchedSide struct {
	*team.World
	*throughputSide
}

func measureWatching(b *testing.B, streams, consumersEach, replicas int) {
	user := team.NewPerson(b, "app")
	ours := startWatchedSide(b, "", user)
	older := startWatchedSide(b, cluster.Released(b, olderRelease), user)
	out := table{os.Stdout}
	out.head("%d streams and %d consumers, with %d replicas.", streams, streams*consumersEach, replicas)
	began := time.Now()
	ours.fill(b, streams, consumersEach, replicas)
	older.fill(b, streams, consumersEach, replicas)
	out.row("filling both", "", "%.0f s", time.Since(began).Seconds())

	api := ours.SDK(b, ours.Admin)
	ours.waitForConsumers(b, streams*consumersEach)
	pages := []struct {
		name string
		read func(context.Context) error
	}{
		{"streams", func(ctx context.Context) error { return errorOf(api.AppStreams(ctx, bus.AppFiguresQuery{Limit: 1000})) }},
		{"1,000 consumers", func(ctx context.Context) error {
			return errorOf(api.AppConsumers(ctx, bus.AppFiguresQuery{Limit: 1000}))
		}},
		{"what needs attention", func(ctx context.Context) error { return errorOf(api.Attention(ctx)) }},
		{"accounts", func(ctx context.Context) error { return errorOf(api.AppAccounts(ctx, bus.AppAccountQuery{})) }},
		{"scrape of all nodes", ours.scrape},
	}
	for _, p := range pages {
		var took []float64
		for range 5 {
			began := time.Now()
			must(b, p.read(b.Context()))
			took = append(took, time.Since(began).Seconds()*1000)
		}
		out.row(p.name+", slowest of 5", "2000 ms", "%.0f ms", slices.Max(took))
	}

	ctx, stop := context.WithCancel(b.Context())
	var watching sync.WaitGroup
	defer watching.Wait()
	defer stop()
	watching.Go(func() {
		for ; ctx.Err() == nil; cluster.Wait(ctx, 10*time.Second) {
			_ = errors.Join(ours.scrape(ctx), older.scrape(ctx), pages[0].read(ctx), pages[1].read(ctx), pages[2].read(ctx)) // they were timed above
		}
	})
	messages := sized(10_000, 500)
	rates := alternate(sized(9, 2), func() float64 { return ours.store(messages) }, func() float64 { return older.store(messages) })
	out.ratioRow("JetStream, stored: this / "+olderRelease, "1 within the range", rates[0], rates[1])
	// The clusters share the processors, so the background work of one slows both. Only their own processor time tells them apart.
	used := func(s *watchedSide) float64 {
		w := &world{s.World}
		return w.cpu(cluster.NATS) + w.cpu(cluster.Membership)
	}
	period := sized(20*time.Second, time.Second)
	oursBefore, olderBefore := used(ours), used(older)
	cluster.Wait(ctx, period)
	out.row("processor time at rest, all nodes: this, "+olderRelease, "", "%.0f ms/s, %.0f ms/s",
		(used(ours)-oursBefore)/period.Seconds(), (used(older)-olderBefore)/period.Seconds())
}

func errorOf[T any](_ T, err error) error { return err }

func startWatchedSide(b *testing.B, bin string, user *team.Person) *watchedSide {
	w := team.Start(b, cluster.Options{Bin: bin, Accounts: []string{"shop streams=120 consumers=400"}, Authcallout: true, Membership: true})
	w.WriteAdminSeed(w.Admin)
	for _, args := range [][]string{
		{"user", "add", "--machine", "--handle", user.Name, "--sign-pub", user.Key().NKey()},
		{"account", "grant", "shop", user.Name, "--default"},
	} {
		if r := team.RetryCommand(func() cluster.Result { return w.CLI(args...) }); r.Code != 0 {
			b.Fatalf("unibusctl %q: %s", args, r.Stderr)
		}
	}
	return &watchedSide{w, newThroughputSide(b, w.Cluster, user)}
}

// fill creates the account's streams and consumers. It keeps streams and consumers in memory, because creating them on disk takes
// many minutes. Their figures are the same.
func (s *watchedSide) fill(b *testing.B, streams, consumersEach, replicas int) {
	const creators = 10
	errs := make([]error, creators)
	var creating sync.WaitGroup
	for first := range creators {
		creating.Go(func() {
			for n := first; n < streams && errs[first] == nil; n += creators {
				errs[first] = fillWatchedStream(b.Context(), s.conns["n1"], fmt.Sprint("S", n), consumersEach, replicas)
			}
		})
	}
	creating.Wait()
	must(b, errors.Join(errs...))
}

func fillWatchedStream(ctx context.Context, nc *nats.Conn, name string, consumers, replicas int) error {
	js, err := jetstream.New(nc, jetstream.WithDefaultTimeout(stallTimeout))
	if err != nil {
		return err
	}
	_, err = js.CreateStream(ctx, jetstream.StreamConfig{Name: name, Replicas: replicas, Storage: jetstream.MemoryStorage})
	for n := 0; n < consumers && err == nil; n++ {
		err = createConsumer(ctx, js, name, jetstream.ConsumerConfig{Durable: fmt.Sprint("c", n), MemoryStorage: true})
	}
	return err
}

func (s *watchedSide) scrape(ctx context.Context) error {
	for _, i := range s.Nodes() {
		req, err := http.NewRequestWithContext(ctx, http.MethodGet, s.AdminURL(i, cluster.Membership)+"/metrics", nil)
		if err != nil {
			return err
		}
		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			return err
		}
		_, err = io.Copy(io.Discard, resp.Body)
		if err = errors.Join(err, resp.Body.Close()); err != nil || resp.StatusCode != http.StatusOK {
			return errors.Join(err, fmt.Errorf("the scrape of n%d has the status %d", i, resp.StatusCode))
		}
	}
	return nil
}
