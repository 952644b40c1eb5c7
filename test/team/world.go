// Package team provides test users that connect to a cluster, call the API and change users and rooms. A [World] holds a
// test's cluster together with its users.
//
// If a method has no testing.TB parameter, it reports errors to the test that created the World. Call such methods only
// from that test's goroutine, unless their comment says otherwise.
package team

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log"
	"net/http"
	"path/filepath"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
	"unibus.internal/test/wire"
)

// World is a test cluster together with a lease.View and a change.Store, with which the test reads and changes users
// and rooms. They follow the same rules as unibusctl --direct.
type World struct {
	*cluster.Cluster
	T         testing.TB
	Store     *change.Store
	View      *lease.View
	StoreConn *nats.Conn // used by Store and View
	TLSConfig *tls.Config
	Admin     *Person      // nil until bootstrap
	HTTP      *http.Client // shared by all API requests

	// HasOldOrigin says that a release below stream.OldestRunnableLevel created the cluster. Store and View work only
	// after Convert, so AddUser uses the API.
	HasOldOrigin bool
}

// Start starts a cluster with all services, registers its first admin, and waits until every node accepts the admin's
// login.
func Start(t testing.TB, o cluster.Options) *World {
	t.Helper()
	o.Authcallout = true
	o.Membership = true
	w := Open(t, cluster.Start(t, o))

	w.Admin = NewPerson(t, "admin")
	w.HasOldOrigin = o.Bin != "" && w.StoredLevel() < stream.OldestRunnableLevel
	w.bootstrap()

	for _, i := range w.Nodes() {
		cluster.WaitReady(t, 30*time.Second, fmt.Sprintf("n%d to admit admin", i),
			func() error { return w.checkLogin(i, w.Admin) })
	}
	return w
}

// StoredLevel returns the storage format level of the users stream.
func (w *World) StoredLevel() (level stream.Level) {
	w.T.Helper()
	cluster.WaitReady(w.T, cluster.Patience, "the stored level", func() error {
		users, err := stream.JetStream(w.StoreConn).Stream(w.T.Context(), stream.Name(stream.Users))
		if err != nil {
			return err
		}
		level, err = stream.LevelOf(users.CachedInfo().Config)
		return err
	})
	return level
}

// bootstrap registers w.Admin as the first admin.
func (w *World) bootstrap() {
	w.T.Helper()
	if w.HasOldOrigin {
		r := RetryCommand(func() cluster.Result {
			return w.CLI("--direct", "bootstrap", "--handle", "admin", "--sign-pub", w.Admin.key.NKey())
		})
		if r.Code != 0 {
			w.T.Fatalf("bootstrap: %+v", r)
		}
		return
	}

	w.MustSetUp("bootstrap", func(ctx context.Context) error {
		_, err := w.Store.Bootstrap(ctx, w.Admin.key, "admin")
		return err
	})
}

// Open returns a World for a running cluster, which may have no admin yet. It connects with the operator's key, so that
// the test can read and change users and rooms directly.
func Open(t testing.TB, c *cluster.Cluster) *World {
	t.Helper()
	tlsConfig, err := wire.LoadTLSConfig(c.CA())
	if err != nil {
		t.Fatal(err)
	}
	nc, err := sys.Connect(sys.ConnectOptions{
		URL: c.URLs(c.NATSURL), SeedFile: c.Seed("ops"), CAFile: c.CA(), Name: "test-store", Inbox: "_INBOX_ops", Timeout: 2 * time.Second,
	})
	if err != nil {
		tier.GiveUp(t, "connect as ops: %v", err)
	}

	// Keep a view of the access records up to date until the test's cleanup.
	view, err := lease.New(lease.Config{Conn: nc, Service: "unibusctl", Node: "test", Keep: access.Keep{EncryptionKeys: true}})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.WithoutCancel(t.Context()))
	done := make(chan struct{})
	go func() { view.Run(ctx); close(done) }()
	t.Cleanup(func() { cancel(); <-done; nc.Close() })

	store, err := change.New(change.Config{View: view, Actor: "test"})
	if err != nil {
		t.Fatal(err)
	}
	return &World{Cluster: c, T: t, Store: store, View: view, StoreConn: nc, TLSConfig: tlsConfig, HTTP: newHTTPClient(t, tlsConfig)}
}

// In returns the same World for use in a subtest. A failure then stops only that subtest.
func (w *World) In(t testing.TB) *World {
	in := *w
	in.Cluster = w.Cluster.In(t)
	in.T = t
	return &in
}

// WriteAdminSeed writes a person's seed to the file that Cluster.CLI uses as its identity.
func (w *World) WriteAdminSeed(p *Person) {
	w.T.Helper()
	p.writeSeed(w.T, filepath.Join(w.Dir, "admin.nk"))
}

// RetryChange retries a change for up to 90 s while the cluster lacks the quorum to make or confirm it. Any other error
// fails the test. what describes the change in the log.
func (w *World) RetryChange(what string, do func(context.Context) (change.Result, error)) change.Result {
	w.T.Helper()
	ctx, cancel := context.WithTimeout(w.T.Context(), 90*time.Second)
	defer cancel()

	began := time.Now()
	for {
		res, err := do(ctx)
		w.T.Logf("%s: %s: %v", what, time.Since(began).Round(time.Millisecond), err)

		var unconfirmed *change.Unproven
		switch {
		case err == nil:
			return res
		case ctx.Err() != nil, bus.CodeOf(err) != bus.Unavailable && !errors.As(err, &unconfirmed): // out of time, or an error that a retry can't fix
			w.T.Fatalf("%s: %v", what, err)
		}
	}
}

// AddUser registers a new user with the member role.
func (w *World) AddUser(name string) *Person {
	w.T.Helper()
	if w.HasOldOrigin {
		return w.RegisterViaAPI(w.T, name, bus.Member)
	}

	p := NewPerson(w.T, name)
	w.MustSetUp("add "+name, func(ctx context.Context) error {
		_, err := w.Store.AddUser(ctx, p.key, bus.Handle(name), bus.Member)
		return err
	})
	return p
}

// AddRoom creates a room.
func (w *World) AddRoom(id bus.RoomID, owner *Person, o bus.RoomOptions) {
	w.T.Helper()
	w.MustSetUp(fmt.Sprintf("create room %s", id), func(ctx context.Context) error {
		_, err := w.Store.CreateRoom(ctx, id, owner.key, o)
		return err
	})
}

// Join gives a person a role in a room.
func (w *World) Join(id bus.RoomID, p *Person, role bus.RoomRole) {
	w.T.Helper()
	w.MustSetUp(fmt.Sprintf("add %s to %s", p.Name, id), func(ctx context.Context) error {
		_, err := w.Store.SetMember(ctx, id, p.key, role)
		return err
	})
}

// MustSetUp makes a change that the test needs as a precondition. It retries for up to 30 s while the change is
// rejected because the test's copy of the access records isn't yet confirmed to be current. Such an attempt writes
// nothing, so a retry is safe. what describes the change in messages.
func (w *World) MustSetUp(what string, do func(context.Context) error) {
	w.T.Helper()
	ctx, cancel := context.WithTimeout(w.T.Context(), 30*time.Second)
	defer cancel()

	// Polling ends as soon as the function returns nil. The change's real outcome is kept in err.
	var err error
	_ = cluster.Poll(ctx, func(context.Context) error {
		if err = do(w.T.Context()); bus.CodeOf(err) == bus.Unavailable && cluster.IsNoLeaseError(err.Error()) {
			w.T.Logf("%s is tried again: %v", what, err)
			return err
		}
		return nil
	})

	// If the cluster was unavailable or couldn't confirm the change, the test may get a second try. Other errors fail
	// it.
	var unconfirmed *change.Unproven
	if bus.CodeOf(err) == bus.Unavailable || errors.As(err, &unconfirmed) {
		tier.GiveUp(w.T, "%s: %v", what, err)
	}
	if err != nil {
		w.T.Fatalf("%s: %v", what, err)
	}
}

// RetryCommand repeats a command for up to 30 s while it exits with code 3 and reports that it changed nothing. This
// happens if the host stalls briefly: the command then can't confirm that its records are current, or can't write to
// the audit log.
func RetryCommand(run func() cluster.Result) (r cluster.Result) {
	for began := time.Now(); ; {
		r = run()
		if !r.HasChangedNothing() || time.Since(began) > 30*time.Second {
			return r
		}
		log.Printf("a command has changed nothing, and runs again: %s", r.Stderr)
	}
}

// Must fails the test unless a change succeeded.
func (w *World) Must(res change.Result, err error) change.Result {
	w.T.Helper()
	if err != nil {
		w.T.Fatal(err)
	}
	return res
}

// CurrentView returns the View after waiting until it contains every earlier change.
func (w *World) CurrentView() *lease.View {
	w.T.Helper()
	if err := w.View.Barrier(w.T.Context()); err != nil {
		w.T.Fatal(err)
	}
	return w.View
}
