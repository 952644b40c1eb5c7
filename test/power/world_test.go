// Package power tests how a cluster copes with power cuts, full disks, and disks that are copied or reverted to a snapshot.
// Test users keep working throughout and record what the cluster acknowledged. The tests don't depend on how a node checks
// its store.
package power

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
)

const (
	// serveTimeout is the time from the return of power within which all nodes must serve.
	serveTimeout = time.Minute
	// stepTimeout limits a step of a user, which may have to outlast an outage.
	stepTimeout = 4 * time.Minute
	// usualPause is the mean pause between the steps of one activity.
	usualPause = 400 * time.Millisecond
)

func TestMain(m *testing.M) {
	cluster.EnterPrivateMounts()
	os.Exit(m.Run())
}

// activity is one thing that users do, with a record of what the cluster has confirmed.
type activity interface {
	// step makes one change, and repeats it until it is confirmed. So no outcome stays unknown.
	step(ctx context.Context, random *rand.Rand) error
	// verify returns an error unless the cluster has what was confirmed. No step runs meanwhile.
	verify(ctx context.Context) error
}

// world is a cluster with users.
type world struct {
	*machines
	random *rand.Rand
	api    *sdk.Client // of the admin, who owns all rooms
	conn   *sdk.Conn

	activities map[string]activity
	steps      map[string]*int
	access     *accessChanges
	programs   *programs // nil without application accounts
	plain      *sdk.Room
	probe      *sdk.Room
	slowest    time.Duration // the longest time until all nodes served
}

// newWorld starts a cluster, and prepares every activity. maxAge is the retention of the room that has one.
func newWorld(t *testing.T, o cluster.Options, seed uint64, maxAge time.Duration) *world {
	t.Helper()
	w := newQuietWorld(t, o, seed)
	log := w.newMessages("log", bus.RoomOptions{Durable: true})
	log.deletes = true
	secret := w.newMessages("secret", bus.RoomOptions{Durable: true, Encrypted: true})
	secret.deletes = true
	bySize := w.newMessages("size", durable(bus.Retention{MaxBytes: 1 << 20, MinAgeSeconds: 1}))
	bySize.size = 60_000
	w.access = w.newAccessChanges()
	w.activities = map[string]activity{
		"log": log, "secret": secret, "size": bySize, "access": w.access,
		"count":      w.newMessages("count", durable(bus.Retention{MaxMessages: 3})),
		"age":        w.newMessages("age", durable(bus.Retention{MaxAgeSeconds: int64(maxAge.Seconds()), MinAgeSeconds: 1})),
		"state":      w.newValues(),
		"emptied":    w.newEmptiedRoom(),
		"files":      w.newFiles(),
		"jobs":       w.newJobs(),
		"job room":   w.newJobRoom(),
		"short-term": &shortTermRooms{w: w},
	}
	for name := range w.activities {
		w.steps[name] = new(int)
	}
	return w
}

// newQuietWorld starts a cluster without activities.
func newQuietWorld(t *testing.T, o cluster.Options, seed uint64) *world {
	t.Helper()
	w := &world{machines: startMachines(t, o), random: rand.New(rand.NewPCG(seed, 0)), steps: map[string]*int{}}
	w.api = w.SDK(t, w.Admin)
	keys := must(sdk.NewKeys(sdk.KeysConfig{API: w.api, Identity: w.Admin.Identity(t), Trust: sdk.MemoryTrust()}))(t)
	w.mustConfirm(func(ctx context.Context) error { return errorOf(keys.PublishEncryptionKey(ctx)) })
	w.conn = w.Connect(t, w.Admin, func(c *sdk.DialConfig) { c.API, c.Keys = w.api, keys })
	w.plain = w.addRoom("plain", bus.RoomOptions{})
	w.probe = w.addRoom("probe", durable(bus.Retention{}))
	return w
}

func durable(keep bus.Retention) bus.RoomOptions {
	return bus.RoomOptions{Durable: true, Retention: keep}
}

func (w *world) addRoom(id bus.RoomID, o bus.RoomOptions) *sdk.Room {
	w.t.Helper()
	return must(w.createRoom(w.timeout(), id, o))(w.t)
}

func (w *world) createRoom(ctx context.Context, id bus.RoomID, o bus.RoomOptions) (room *sdk.Room, err error) {
	err = confirm(ctx, func(ctx context.Context) error {
		_, err := w.api.CreateRoom(ctx, bus.NewRoom{Room: id, RoomOptions: o})
		if err == nil || bus.CodeOf(err) == bus.Conflict { // an earlier attempt may have made it
			var openErr error
			if room, openErr = w.conn.Room(ctx, id); openErr == nil {
				return nil
			}
			return errors.Join(err, openErr)
		}
		return err
	})
	return room, err
}

// startLoad runs all activities. After stop they begin no more steps, and finish waits for those that have begun.
func (w *world) startLoad(pause time.Duration) (stop, finish func()) {
	running, stop := context.WithCancel(w.t.Context())
	var users sync.WaitGroup
	for _, name := range slices.Sorted(maps.Keys(w.activities)) {
		random := rand.New(rand.NewPCG(w.random.Uint64(), 0))
		users.Go(func() {
			for running.Err() == nil {
				ctx, cancel := context.WithTimeout(w.t.Context(), stepTimeout)
				err := w.activities[name].step(ctx, random)
				if cancel(); err != nil {
					if w.t.Context().Err() == nil {
						w.t.Errorf("%s: %v", name, err)
					}
					return
				}
				*w.steps[name]++
				cluster.Wait(running, between(random, 0, 2*pause))
			}
		})
	}
	ended := make(chan struct{})
	go func() { users.Wait(); close(ended) }()
	w.t.Cleanup(users.Wait)
	return stop, func() {
		w.t.Helper()
		stop()
		w.waitFor(stepTimeout+time.Minute, "the users to finish", func() error {
			select {
			case <-ended:
				return nil
			default:
				return errors.New("a step is not confirmed")
			}
		})
		if w.t.Failed() {
			w.t.FailNow()
		}
	}
}

// work runs all activities for a time.
func (w *world) work(d time.Duration) {
	w.t.Helper()
	_, finish := w.startLoad(usualPause)
	w.runFor(d)
	finish()
}

// bootAndServe starts nodes, after which the cluster must serve in time, and without an operator.
func (w *world) bootAndServe(nodes ...int) {
	w.t.Helper()
	began := time.Now()
	w.boot(nodes...)
	w.waitServing(began)
}

func (w *world) waitServing(since time.Time) {
	w.t.Helper()
	w.waitFor(serveTimeout-time.Since(since), "all nodes to serve", func() error {
		w.wantNoVerdict()
		if w.access != nil {
			check(w.t, w.access.tryRevoked()) // not even for a moment
		}
		if w.programs != nil {
			check(w.t, w.programs.lastMinute.tryRevoked())
		}
		ctx, cancel := context.WithTimeout(w.t.Context(), 5*time.Second)
		defer cancel()
		return w.tryService(ctx)
	})
	if w.programs != nil {
		w.waitWritable(since)
	}
	w.slowest = max(w.slowest, time.Since(since))
}

// tryService returns nil if each node is healthy and admits users, and if the API and rooms work.
func (w *world) tryService(ctx context.Context) error {
	for _, i := range w.Nodes() {
		if err := w.Ready(ctx, i); err != nil {
			return err
		}
	}
	for _, i := range w.Nodes() {
		if result, err := w.TryLogin(i, w.Admin); result != team.LoginAccepted {
			return fmt.Errorf("a login on %s: %w", w.Node(i), err)
		}
	}
	description := time.Now().String()
	if _, err := w.api.PatchRoom(ctx, w.probe.ID(), bus.RoomPatch{Description: &description}); err != nil {
		return err
	}
	if _, err := w.probe.Publish(ctx, "probe", nil); err != nil {
		return err
	}
	return w.tryPlainRoom(ctx)
}

func (w *world) tryPlainRoom(ctx context.Context) error {
	received, arrive := context.WithCancel(context.WithoutCancel(ctx))
	defer arrive()
	sub, err := w.plain.Subscribe(ctx, sdk.SubscribeOptions{}, func(sdk.Message) { arrive() })
	if err != nil {
		return err
	}
	defer sub.Unsubscribe()
	if _, err := w.plain.Publish(ctx, "probe", nil); err != nil {
		return err
	}
	select {
	case <-received.Done():
		return nil
	case <-ctx.Done():
		return errors.New("the plain room delivers nothing")
	}
}

// verify fails the test unless all that was confirmed is there, on all nodes, and no node has seen damage. A loss is
// permanent, so it may wait for a replica that lags.
func (w *world) verify() {
	w.t.Helper()
	open := maps.Clone(w.activities)
	w.waitFor(90*time.Second, "all that was confirmed", func() error {
		w.wantNoVerdict()
		ctx, cancel := context.WithTimeout(w.t.Context(), 30*time.Second)
		defer cancel()
		if err := w.compareReplicas(ctx, w.programs.replicatedNames()...); err != nil {
			return err
		}
		var faults []error
		for name, a := range open {
			if err := a.verify(ctx); err != nil {
				faults = append(faults, fmt.Errorf("%s: %w", name, err))
				w.wantPromisesKept(faults[len(faults)-1])
			} else {
				delete(open, name)
			}
		}
		return errors.Join(faults...)
	})
	w.waitFor(90*time.Second, "the deep check to pass", func() error {
		r := w.CLI("cluster", "check", "--deep")
		if strings.Contains(r.Stdout, "is damaged") {
			w.t.Fatalf("a false verdict: %s", r.Stdout)
		}
		if r.Code != 0 {
			return fmt.Errorf("exit code %d: %s%s", r.Code, r.Stdout, r.Stderr)
		}
		return nil
	})
	w.wantNoVerdict()
}

// brokenPromise is an error of verify that a second attempt would not see again.
type brokenPromise struct{ error }

func (w *world) wantPromisesKept(err error) {
	w.t.Helper()
	if errors.As(err, new(brokenPromise)) {
		w.t.Fatal(err)
	}
}

// finish gives the background checks the time to come to a verdict, and fails a test that has hardly used an activity.
func (w *world) finish(minSteps int) {
	w.t.Helper()
	w.waitChecked()
	w.wantNoVerdict()
	counts := map[string]int{}
	for name, steps := range w.steps {
		if counts[name] = *steps; *steps < minSteps {
			w.t.Errorf("%s has made only %d steps", name, *steps)
		}
	}
	w.t.Logf("the slowest time to serve: %s; restarts to mark an end: %d; confirmed steps: %v",
		w.slowest.Round(100*time.Millisecond), w.endsMarked, counts)
}

// confirm repeats a call that can safely be repeated until it succeeds.
func confirm(ctx context.Context, call func(context.Context) error) error {
	return cluster.Poll(ctx, func(ctx context.Context) error {
		limited, cancel := context.WithTimeout(ctx, 30*time.Second)
		defer cancel()
		err := call(limited)
		if err != nil {
			cluster.Wait(ctx, 500*time.Millisecond) // otherwise the users would take the processors from the starting nodes
		}
		return err
	})
}

func (w *world) mustConfirm(call func(context.Context) error) {
	w.t.Helper()
	check(w.t, confirm(w.timeout(), call))
}

func (w *world) timeout() context.Context {
	ctx, cancel := context.WithTimeout(w.t.Context(), stepTimeout)
	w.t.Cleanup(cancel)
	return ctx
}

func between(random *rand.Rand, low, high time.Duration) time.Duration {
	return low + time.Duration(random.Int64N(int64(high-low)))
}

func randomBytes(random *rand.Rand, size int) []byte {
	data := make([]byte, size)
	_, _ = rand.NewChaCha8([32]byte(fmt.Appendf(nil, "%032x", random.Uint64()))).Read(data)
	return data
}

// must returns a function that fails the test after an error, and otherwise returns the value: must(f())(t).
func must[T any](v T, err error) func(testing.TB) T {
	return func(t testing.TB) T {
		t.Helper()
		check(t, err)
		return v
	}
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func errorOf[T any](_ T, err error) error { return err }
