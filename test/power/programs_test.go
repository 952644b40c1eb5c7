package power

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
)

// The application accounts of a world with programs.
const (
	shop  = "shop"
	depot = "depot"
)

// programs are the users of the application accounts.
type programs struct {
	js         map[string]jetstream.JetStream // by account
	all        []program
	lastMinute *appLogins // makes its changes just before a power cut
}

// program is an activity with a stream of its own.
type program interface {
	activity
	stream() *appStream
	// tryWrite returns nil if the stream takes a write now. It may be called beside step.
	tryWrite(ctx context.Context) error
}

// emptier is a program whose stream can become empty. Some only have to wait until their messages expire.
type emptier interface {
	program
	empty(ctx context.Context, random *rand.Rand) error
}

// newAccountWorld starts a cluster with two application accounts, which have no streams yet.
func newAccountWorld(t *testing.T, o cluster.Options, seed uint64) *world {
	t.Helper()
	o.Long = true
	o.Accounts = []string{shop + " disk=768MB streams=40", depot + " disk=256MB"} // the nodes warn of more than their small disks hold
	w := newQuietWorld(t, o, seed)
	w.activities = map[string]activity{}
	w.programs = &programs{js: map[string]jetstream.JetStream{}}
	user := w.AddUser("program")
	for _, account := range []string{shop, depot} {
		check(t, w.grant(w.timeout(), bus.AppAccount(account), user))
		var nc *nats.Conn
		w.mustConfirm(func(context.Context) (err error) {
			nc, err = nats.Connect(w.URLs(w.NATSURL), nats.Nkey(user.Key().NKey(), user.Sign), nats.Token("APP_"+account), nats.RootCAs(w.CA()),
				nats.MaxReconnects(-1), nats.IgnoreAuthErrorAbort(), nats.PingInterval(2*time.Second),
				nats.ReconnectBufSize(-1), // otherwise a request that was given up could arrive after its repetition
				nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}))
			return err
		})
		t.Cleanup(nc.Close)
		w.programs.js[account] = must(jetstream.New(nc))(t)
	}
	w.programs.lastMinute = w.newLogins("last")
	return w
}

func (w *world) addActivity(name string, a activity) {
	w.activities[name] = a
	w.steps[name] = new(int)
}

func (w *world) addPrograms(all ...program) {
	for _, p := range all {
		w.addActivity(p.stream().name(), p)
	}
	w.programs.all = append(w.programs.all, all...)
}

// replicatedNames returns the streams with three replicas. p may be nil.
func (p *programs) replicatedNames() (names []string) {
	if p == nil {
		return nil
	}
	for _, one := range p.all {
		if one.stream().isReplicated() {
			names = append(names, one.stream().name())
		}
	}
	return names
}

// forEach calls do for all programs at once, each with random numbers of its own, and fails the test after an error.
func forEach[P program](w *world, all []P, do func(ctx context.Context, p P, random *rand.Rand) error) {
	w.t.Helper()
	ctx, faults := w.timeout(), make([]error, len(all))
	var running sync.WaitGroup
	for n, p := range all {
		random := rand.New(rand.NewPCG(w.random.Uint64(), 0))
		running.Go(func() {
			if err := do(ctx, p, random); err != nil {
				faults[n] = fmt.Errorf("%s: %w", p.stream().name(), err)
			}
		})
	}
	running.Wait()
	check(w.t, errors.Join(faults...))
}

// tryWrites tries one write with each program, and returns the errors by stream.
func (w *world) tryWrites(all []program) map[string]error {
	ctx, cancel := context.WithTimeout(w.t.Context(), 3*time.Second)
	defer cancel()
	results := make([]error, len(all))
	var running sync.WaitGroup
	for n, p := range all {
		running.Go(func() { results[n] = p.tryWrite(ctx) })
	}
	running.Wait()
	faults := map[string]error{}
	for n, err := range results {
		if err != nil {
			faults[all[n].stream().name()] = err
		}
	}
	return faults
}

// waitWritable fails the test unless every stream of the accounts takes a write within serveTimeout. It waits longer, to tell a
// slow stream from a dead one.
func (w *world) waitWritable(since time.Time) {
	w.t.Helper()
	servingSince := time.Now()
	open := slices.Clone(w.programs.all)
	writableAt := map[string]time.Time{}
	w.waitFor(2*serveTimeout, "every stream of the accounts to take a write", func() error {
		w.wantNoVerdict()
		faults := w.tryWrites(open)
		for _, p := range open {
			writableAt[p.stream().name()] = time.Now()
		}
		open = slices.DeleteFunc(open, func(p program) bool { return faults[p.stream().name()] == nil })
		var err error
		for _, name := range slices.Sorted(maps.Keys(faults)) {
			err = errors.Join(err, fmt.Errorf("%s: %w", name, faults[name]))
		}
		return err
	})

	for _, p := range w.programs.all {
		// A mirror that has a leader before its origin does waits 40 seconds before it asks again. So its time only begins
		// when the nodes serve.
		name, began := p.stream().name(), since
		if p.stream().config.Mirror != nil {
			began = servingSince
		}
		took := writableAt[name].Sub(began).Round(time.Second)
		if took > serveTimeout/2 {
			w.t.Logf("%s has taken its first write after %s", name, took)
		}
		if took > serveTimeout { // at the end, so that the other rounds still show what they can
			w.t.Cleanup(func() { w.t.Errorf("%s has once taken no write for %s", name, took) })
		}
	}
}

// findWarning returns an error if status would show a fault or a warning.
func (w *world) findWarning() error {
	ctx, cancel := context.WithTimeout(w.t.Context(), callTimeout)
	defer cancel()
	report, err := w.api.Cluster(ctx)
	for _, n := range report.Nodes {
		for _, f := range slices.Concat(n.Faults, n.Warnings) {
			err = errors.Join(err, fmt.Errorf("%s: %s", n.Node, f.What))
		}
	}
	return err
}

// verifyAccounts is what a round with programs needs beyond verify.
func (w *world) verifyAccounts() {
	w.t.Helper()
	w.mustConfirm(func(ctx context.Context) error {
		err := w.programs.lastMinute.verify(ctx)
		w.wantPromisesKept(err)
		return err
	})
	w.waitFor(2*time.Minute, "no warning", w.findWarning)
}
