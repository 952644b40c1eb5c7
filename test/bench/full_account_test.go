package bench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
)

// BenchmarkFullAccount fills an account up to its default limits, in steps, and measures what that costs the servers and the users
// of rooms. Each kind of load gets a new cluster, which is also measured while it is empty. It runs once, regardless of b.N.
func BenchmarkFullAccount(b *testing.B) {
	b.Run("subscriptions", func(b *testing.B) {
		a := newFullAccount(b, "Connections that each have all the subscriptions that they may.")
		for _, connections := range sized([]int{2, 10}, []int{1}) {
			for ; a.filled < connections; a.filled++ {
				a.subscribeToLimit()
			}
			a.report(fmt.Sprintf("%d subscriptions", a.subscriptions))
		}
	})
	b.Run("watches", func(b *testing.B) {
		a := newFullAccount(b, "Streams full of the consumers that watches and lists of keys leave: one replica, in memory.")
		a.fillStreams(jetstream.ConsumerConfig{AckPolicy: jetstream.AckNonePolicy, Replicas: 1, MemoryStorage: true, InactiveThreshold: 24 * time.Hour})
	})
	b.Run("durables", func(b *testing.B) {
		a := newFullAccount(b, "Streams full of consumers with three replicas, on disk.")
		a.fillStreams(jetstream.ConsumerConfig{Replicas: 3, InactiveThreshold: 24 * time.Hour})
	})
}

type fullAccount struct {
	*world
	b       *testing.B
	program *team.Person
	limits  bus.AppAccountLimits

	filled        int // connections or streams
	subscriptions int
	names         int // of users and rooms

	empty, latest map[string]float64 // the figures of the first and the last report, by name
}

func newFullAccount(b *testing.B, load string) *fullAccount {
	a := &fullAccount{world: newWorld(b, cluster.Options{Accounts: []string{"shop"}}), b: b, latest: map[string]float64{}}
	a.WriteAdminSeed(a.Admin)
	a.program = a.AddUser("program")
	a.timeCommand("account", "grant", "shop", "program", "--default")
	a.timeCommand("room", "create", "ops", "--durable")
	list, err := a.SDK(b, a.Admin).AppAccounts(b.Context(), bus.AppAccountQuery{Account: "shop"})
	must(b, err)
	a.limits = list.Accounts[0].Limits
	table{os.Stdout}.head("%s", load)
	a.report("empty")
	return a
}

func (a *fullAccount) connect(node int, more ...nats.Option) (nc *nats.Conn) {
	cluster.WaitFor(a.b, stallTimeout, "a login to the account", func() (err error) {
		nc, err = a.Dial(node, append(more, nats.Nkey(a.program.Key().NKey(), a.program.Pair.Sign))...)
		return err
	})
	return nc
}

// subscribeToLimit opens a connection that subscribes until the server refuses.
func (a *fullAccount) subscribeToLimit() {
	var isRefused atomic.Bool
	nc := a.connect(a.filled%3+1, nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) { isRefused.Store(true) }))
	unread := make(chan *nats.Msg)
	const batch = 1000
	for !isRefused.Load() {
		for range batch {
			_, err := nc.ChanSubscribe(fmt.Sprintf("channel.%d.%d", a.filled, nc.NumSubscriptions()), unread)
			must(a.b, err)
		}
		must(a.b, nc.FlushTimeout(stallTimeout))
	}
	a.subscriptions += nc.NumSubscriptions()
}

// fillStreams gives ever more streams all the consumers that they may have.
func (a *fullAccount) fillStreams(config jetstream.ConsumerConfig) {
	js, err := jetstream.New(a.connect(1))
	must(a.b, err)
	for _, streams := range sized([]int{1, a.limits.Streams / 4, a.limits.Streams / 2, a.limits.Streams}, []int{1, 2}) {
		// Here three nodes share one machine. Servers that miss their heartbeats hold elections, which cost still more.
		if needed := a.processorsFor(streams); needed > maxBusyShare*float64(runtime.NumCPU()) {
			table{os.Stdout}.row(fmt.Sprintf("%d consumers", streams*a.limits.Consumers), "", "needs %.1f processors", needed)
			continue
		}
		for ; a.filled < streams; a.filled++ {
			a.fillStream(js, fmt.Sprint("S", a.filled), config)
		}
		a.report(fmt.Sprintf("%d consumers", streams*a.limits.Consumers))
	}
}

// maxBusyShare is the part of the machine's processors that the servers may need at rest.
const maxBusyShare = 0.7

// processorsFor extrapolates from the last report how many processors all servers need at rest, with this many full streams.
func (a *fullAccount) processorsFor(streams int) float64 {
	perStream := (a.latest[restingCPUFigure] - a.empty[restingCPUFigure]) / float64(max(1, a.filled))
	return (a.empty[restingCPUFigure] + perStream*float64(streams)) * float64(len(a.Nodes())) / 1000
}

func (a *fullAccount) fillStream(js jetstream.JetStream, name string, config jetstream.ConsumerConfig) {
	cluster.WaitFor(a.b, stallTimeout, "a stream", func() error {
		_, err := js.CreateStream(a.b.Context(), jetstream.StreamConfig{Name: name, Replicas: 3})
		return err
	})
	const creators = 4
	errs := make([]error, creators)
	var creating sync.WaitGroup
	for first := range creators {
		creating.Go(func() {
			own := config
			for n := first; n < a.limits.Consumers && errs[first] == nil; n += creators {
				own.Name = fmt.Sprint("c", n)
				errs[first] = createConsumer(a.b.Context(), js, name, own)
			}
		})
	}
	creating.Wait()
	must(a.b, errors.Join(errs...))
}

func createConsumer(ctx context.Context, js jetstream.JetStream, stream string, config jetstream.ConsumerConfig) error {
	ctx, cancel := context.WithTimeout(ctx, 2*stallTimeout)
	defer cancel()
	for {
		attempt, cancel := context.WithTimeout(ctx, 15*time.Second)
		_, err := js.CreateOrUpdateConsumer(attempt, stream, config)
		cancel()
		if err == nil || ctx.Err() != nil {
			return err
		}
		cluster.Wait(ctx, time.Second)
	}
}

const restingCPUFigure = "processor time of a server at rest"

// report prints the figures of the cluster as it is, each beside that of the empty account.
func (a *fullAccount) report(state string) {
	load, _ := os.ReadFile("/proc/loadavg")
	out := table{os.Stdout}
	out.row(state, "", "load %s", strings.Split(string(load), " ")[0])
	for _, m := range []struct {
		name, unit string
		measure    func() float64
	}{
		{restingCPUFigure, "ms/s", func() float64 { return a.restingCPU(cluster.NATS) }},
		{"memory of a server", "MiB", func() float64 { return a.memory(cluster.NATS) }},
		{"memory of a membership service", "MiB", func() float64 { return a.memory(cluster.Membership) }},
		{"login", "ms", a.medianOf(a.timeLogin)},
		{"confirmed revoke", "ms", a.medianOf(a.timeRevoke)},
		{"stored message", "ms", a.medianOf(func() float64 { return a.timeCommand("pub", "ops", "text") })},
		{"new durable room", "ms", a.medianOf(a.timeNewRoom)},
		{"account show", "ms", a.medianOf(func() float64 { return a.timeCommand("account", "show", "shop") })},
	} {
		value := m.measure()
		a.latest[m.name] = value
		out.row("  "+m.name, "", "%.0f %s, %.1fx", value, m.unit, value/cmp.Or(a.empty[m.name], value))
	}
	if a.empty == nil {
		a.empty = maps.Clone(a.latest)
	}
}

// restingCPU returns the processor time of a service on one node, in ms per second.
func (a *fullAccount) restingCPU(s cluster.Service) float64 {
	const period = 10 * time.Second     // that of the nodes' own measurements
	cluster.Wait(a.b.Context(), period) // until the work of filling is done
	before := a.cpu(s)
	cluster.Wait(a.b.Context(), period)
	return (a.cpu(s) - before) / period.Seconds() / float64(len(a.Nodes()))
}

func (a *fullAccount) medianOf(measure func() float64) func() float64 {
	return func() float64 {
		values := make([]float64, 5)
		for i := range values {
			values[i] = measure()
		}
		return median(values)
	}
}

// timeUntilDone returns the milliseconds until try has succeeded, with its repetitions.
func (a *fullAccount) timeUntilDone(what string, try func() error) float64 {
	began := time.Now()
	cluster.WaitFor(a.b, stallTimeout, what, try)
	return time.Since(began).Seconds() * 1000
}

func (a *fullAccount) run(args ...string) error {
	if r := a.CLI(args...); r.Code != 0 {
		return errors.New(r.Stderr)
	}
	return nil
}

func (a *fullAccount) timeCommand(args ...string) float64 {
	return a.timeUntilDone(strings.Join(args, " "), func() error { return a.run(args...) })
}

func (a *fullAccount) newName() string {
	a.names++
	return fmt.Sprint("new-", a.names)
}

func (a *fullAccount) timeLogin() float64 {
	return a.timeUntilDone("a login", func() error {
		nc, err := a.Dial(2, a.Admin.Options(a.CA())...)
		nc.Close()
		return err
	})
}

func (a *fullAccount) timeRevoke() float64 {
	p := a.AddUser(a.newName())
	defer a.ConnectRaw(2, p).Close()
	return a.timeCommand("user", "revoke", p.Name, "--yes")
}

func (a *fullAccount) timeNewRoom() float64 {
	// An attempt that has timed out may have taken its name.
	return a.timeUntilDone("a new room", func() error { return a.run("room", "create", a.newName(), "--durable") })
}
