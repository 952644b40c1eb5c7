package damage

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/natsd/replica"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/internal/room/files"
	"unibus.internal/test/cluster"
	"unibus.internal/test/fault"
	"unibus.internal/test/team"
)

// noticeTimeout is the time within which an operator must be told of damage.
const noticeTimeout = time.Minute

// damageWorld is a cluster whose nodes may stop their servers. It remembers everything that the
// cluster has acknowledged.
type damageWorld struct {
	*team.World
	t          *testing.T
	streams    []string
	ops, rooms *nats.Conn
	started    map[int]func() // see AllowServerStop
	down       int            // a node that stays down, or 0

	confirmed map[string][]uint64 // sequences, by stream
	revoked   []*team.Person
	files     map[string]string // content by name
}

// newDamageWorld starts a cluster in which each of these streams has several blocks, a snapshot and an index.
// Its nodes restart their own servers, as under the units.
func newDamageWorld(t *testing.T, o cluster.Options, streams ...string) *damageWorld {
	w := startDamageWorld(t, o, streams)
	w.allowServerStops()
	return w
}

// startDamageWorld is newDamageWorld without the restarts that it takes to let the nodes stop their servers.
func startDamageWorld(t *testing.T, o cluster.Options, streams []string) *damageWorld {
	o.Long = true
	w := &damageWorld{
		World: team.Start(t, o), t: t, streams: streams,
		started: map[int]func(){}, confirmed: map[string][]uint64{}, files: map[string]string{},
	}
	w.ops, w.rooms = w.Ops(), team.ConnectRoomsAccount(t, w.Cluster)
	w.WriteAdminSeed(w.Admin)
	for _, name := range streams {
		if room, ok := strings.CutPrefix(name, protocol.RoomStream("")); ok {
			w.cli(0, "", "room", "create", room, "--durable", "--max-bytes", "512MiB")
		}
	}
	w.confirmMore()
	for _, name := range streams {
		w.forceSnapshot(name)
	}
	return w
}

// allowServerStops restarts the nodes with the command that stops their servers.
func (w *damageWorld) allowServerStops() {
	for _, i := range w.Nodes() {
		w.started[i] = fault.AllowServerStop(w.t, w.World, i, "TERM")
		w.Term(i)
		w.waitHealthy()
	}
}

func (w *damageWorld) conn(name string) *nats.Conn {
	if slices.Contains(stream.Names(), name) {
		return w.ops
	}
	return w.rooms
}

func (w *damageWorld) js(name string) jetstream.JetStream { return stream.JetStream(w.conn(name)) }

// cli repeats a command until it ends with this code and has printed these words.
func (w *damageWorld) cli(code int, words string, args ...string) {
	w.t.Helper()
	cluster.WaitFor(w.t, 2*time.Minute, "unibusctl "+strings.Join(args, " "), func() error {
		w.startServers()
		if r := w.CLI(args...); r.Code != code || !strings.Contains(r.Stdout+r.Stderr, words) {
			return fmt.Errorf("exit %d, want %d and %q:\n%s%s", r.Code, code, words, r.Stdout, r.Stderr)
		}
		return nil
	})
}

// subjectOf returns a subject of a stream that no service reads.
func (w *damageWorld) subjectOf(name, key string) string {
	switch name {
	case stream.Name(stream.Users):
		return stream.Subject(stream.Users, stream.BarrierPrefix+"padding."+key)
	case stream.Name(stream.RoomKeys):
		return stream.Subject(stream.RoomKeys, "matrix."+key)
	case files.Stream:
		return "$O.UNIBUS_blobs.C." + key
	case stream.Audit:
		return "unibus.audit.matrix"
	}
	return "store." + strings.TrimPrefix(name, protocol.RoomStream("")) + "." + w.Admin.Key().NKey() + ".text"
}

func (w *damageWorld) store(name, key string, data []byte, opts ...jetstream.PublishOpt) (seq uint64) {
	w.t.Helper()
	ctx, cancel := context.WithTimeout(w.t.Context(), time.Minute)
	defer cancel()
	err := cluster.Poll(ctx, func(ctx context.Context) error { // WaitFor would log each message
		ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
		defer cancel()
		ack, err := w.js(name).Publish(ctx, w.subjectOf(name, key), data, opts...)
		if err == nil {
			seq = ack.Sequence
		}
		return err
	})
	if err != nil {
		w.t.Fatalf("a message in %s: %v", name, err)
	}
	return seq
}

// confirmMore stores something in each stream that must never be lost.
func (w *damageWorld) confirmMore() {
	w.t.Helper()
	for _, name := range w.streams {
		switch name {
		case stream.Name(stream.Users):
			p := w.AddUser(fmt.Sprint("mallory", len(w.revoked)))
			if w.HasOldOrigin {
				w.cli(0, "", "user", "revoke", p.Name, "--yes")
			} else {
				w.RetryChange("revoke", func(ctx context.Context) (change.Result, error) { return w.Store.RevokeUser(ctx, p.Key()) })
			}
			w.revoked = append(w.revoked, p)
		case files.Stream:
			for range 3 {
				path := filepath.Join(w.t.TempDir(), fmt.Sprint("file", len(w.files)))
				w.files[filepath.Base(path)] = fmt.Sprintf("%x", randomBytes(2000))
				if err := os.WriteFile(path, []byte(w.files[filepath.Base(path)]), 0o600); err != nil {
					w.t.Fatal(err)
				}
				w.cli(0, "", "room", "put", "matrix", path)
			}
		default:
			for range 10 {
				w.confirmed[name] = append(w.confirmed[name], w.store(name, fmt.Sprint(len(w.confirmed[name])), randomBytes(1000)))
			}
		}
	}
}

// forceSnapshot writes more than 8 MiB, after which a server begins a new block, and replaces its log by a snapshot.
// In the buckets these messages replace each other or expire.
func (w *damageWorld) forceSnapshot(name string) {
	w.t.Helper()
	size, opts := 60_000, []jetstream.PublishOpt(nil)
	switch name {
	case stream.Name(stream.Users):
		opts = append(opts, jetstream.WithMsgTTL(20*time.Second))
	case stream.Audit:
	default:
		size = 250_000
	}
	for range 9_000_000 / size {
		seq := w.store(name, "padding", randomBytes(size), opts...)
		if strings.HasPrefix(name, protocol.RoomStream("")) || name == stream.Audit {
			w.confirmed[name] = append(w.confirmed[name], seq)
		}
	}
}

// verify fails the test unless all three replicas of each stream have all that was confirmed.
func (w *damageWorld) verify() {
	t := w.t
	t.Helper()
	for _, name := range w.streams {
		var c replica.Comparison
		cluster.WaitFor(t, 2*time.Minute, "three replicas of "+name, func() (err error) {
			if c, err = replica.Read(t.Context(), w.conn(name), name, nil); err == nil && len(c.Nodes) != 3 {
				err = fmt.Errorf("only %v", c.Nodes)
			}
			return err
		})
		lost := slices.DeleteFunc(slices.Clone(w.confirmed[name]), func(seq uint64) bool {
			return c.FirstSeq <= seq && seq <= c.LastSeq &&
				!slices.ContainsFunc(c.Gaps, func(g [2]uint64) bool { return g[0] <= seq && seq <= g[1] })
		})
		if len(lost) > 0 || len(c.Differences) > 0 {
			t.Fatalf("%s: confirmed messages are lost: %v on all nodes; %v", name, lost, c.Differences)
		}
	}
	for _, p := range w.revoked {
		w.WantLoginResult(team.LoginDenied, p)
		if n := w.CountRevisions(t, stream.Users, p.Key().Hex())[p.Key().Hex()]; n < 2 {
			t.Fatalf("a revoke is lost: %s has %d records", p.Key().NKey(), n)
		}
	}
	for name, content := range w.files {
		w.cli(0, content, "room", "get", "matrix", name, "-")
	}
}

// startServers starts what does not run, as the units do.
func (w *damageWorld) startServers() {
	for _, i := range w.Nodes() {
		if !w.Alive(i) && i != w.down {
			w.StartNode(i)
			if started := w.started[i]; started != nil {
				started()
			}
		}
	}
}

func (w *damageWorld) running(node int) error {
	if !w.Alive(node, cluster.NATS) {
		return errors.New("it is stopped")
	}
	return nil
}

// wait is cluster.WaitFor for a time in which nodes may stop their servers.
func (w *damageWorld) wait(timeout time.Duration, what string, cond func() error) {
	w.t.Helper()
	cluster.WaitWithin(w.t, timeout, what, func() error { w.startServers(); return cond() })
}

func (w *damageWorld) waitHealthy() {
	w.t.Helper()
	w.wait(3*time.Minute, "all nodes to be healthy", func() error {
		return errors.Join(w.Ready(w.t.Context(), 1), w.Ready(w.t.Context(), 2), w.Ready(w.t.Context(), 3))
	})
}

// waitChecked waits until the background check of a node has seen all that was stored so far.
func (w *damageWorld) waitChecked(node int) {
	w.t.Helper()
	since := time.Now().Add(time.Second) // the check that ends next may have begun before
	w.wait(time.Minute, "the check of the store", func() error {
		info, err := os.Stat(w.StoreReport(node))
		if err == nil && info.ModTime().Before(since) {
			err = errors.New("its report is older")
		}
		return err
	})
}

// notices returns the states of a node's damaged replicas, by stream.
func (w *damageWorld) notices(node int) map[string]string {
	var r struct {
		Notices []struct{ Stream, State string }
	}
	data, _ := os.ReadFile(w.StoreReport(node))
	_ = json.Unmarshal(data, &r)
	out := map[string]string{}
	for _, n := range r.Notices {
		out[n.Stream] = n.State
	}
	return out
}

// waitNotice waits until the check of a node has found damage in a stream, and reports that. Otherwise it must have
// become harmless.
func (w *damageWorld) waitNotice(node int, name string, since time.Time, harmless func() bool) (found bool) {
	w.t.Helper()
	w.wait(max(time.Second, noticeTimeout-time.Since(since)), "the damage of "+name+" to be found", func() error {
		if found = w.notices(node)[name] != ""; found || (time.Since(since) > 15*time.Second && harmless()) {
			return nil
		}
		return fmt.Errorf("no damage is reported: %v", w.notices(node))
	})
	return found
}

// waitWarning waits until /healthz, another node and its metrics say that a replica is damaged.
func (w *damageWorld) waitWarning(node int, name string, since time.Time) {
	w.t.Helper()
	next := fmt.Sprintf("unibusctl cluster refill %s --stream %s", w.Node(node), name)
	w.wait(max(time.Second, noticeTimeout-time.Since(since)), "an operator to be told of "+name, func() error {
		if h, err := w.Healthz(w.t.Context(), node); err != nil || !strings.Contains(h.Error, "damage") || strings.Contains(h.Error, name) {
			return fmt.Errorf("/healthz: %+v, %w", h, err)
		}
		r, err := w.API(node%3+1, w.Admin).Send(w.t.Context(), team.Request{Method: http.MethodGet, Path: "/v1/cluster"})
		if err != nil || !strings.Contains(string(r.Body), next) {
			return fmt.Errorf("/v1/cluster: %v, %w", r, err)
		}
		if w.Metric(cluster.Membership, "unibus_node_damaged_replicas") == 0 {
			return errors.New("the metric is 0")
		}
		return nil
	})
}

// waitSetAside waits until the server of a node uses no damaged files.
func (w *damageWorld) waitSetAside(node int) {
	w.t.Helper()
	w.wait(3*time.Minute, "the damaged files to be set aside", func() error {
		for name, state := range w.notices(node) {
			if state != "set_aside" {
				return fmt.Errorf("%s is %s", name, state)
			}
		}
		return nil
	})
}

// waitUndamaged waits until no node warns of damage. A reboot must not have caused a warning either.
func (w *damageWorld) waitUndamaged() {
	w.t.Helper()
	w.wait(time.Minute, "the warnings to end", func() error {
		for _, i := range w.Nodes() {
			if h, err := w.Healthz(w.t.Context(), i); err != nil || strings.Contains(h.Error, "damage") || len(w.notices(i)) > 0 {
				return fmt.Errorf("%+v, %v, %w", h, w.notices(i), err)
			}
		}
		return nil
	})
}

func (w *damageWorld) repair(node int, name string) {
	w.t.Helper()
	w.cli(0, "its warning ends", "cluster", "refill", w.Node(node), "--stream", name, "--yes")
}

// leads reports whether the server of a node calls itself the leader of a stream.
func (w *damageWorld) leads(node int, name string) bool {
	m, _ := sys.NewMonitor(w.MonitorURL(node))
	ctx, cancel := context.WithTimeout(w.t.Context(), 5*time.Second)
	defer cancel()
	j, _ := m.JszStreams(ctx)
	for _, a := range j.Accounts {
		for _, s := range a.Streams {
			if s.Name == name {
				return s.Cluster.Leader == w.Node(node)
			}
		}
	}
	return false
}

func (w *damageWorld) offerLeadership(node int, name string) {
	w.t.Helper()
	var asked time.Time
	cluster.WaitReady(w.t, 2*time.Minute, w.Node(node)+" to lead "+name, func() (err error) {
		if w.leads(node, name) {
			return nil
		}
		if time.Since(asked) > time.Second {
			_, err = w.conn(name).Request("$JS.API.STREAM.LEADER.STEPDOWN."+name,
				fmt.Appendf(nil, `{"placement":{"preferred":%q}}`, w.Node(node)), 2*time.Second)
			asked = time.Now()
		}
		return errors.Join(errors.New("it does not"), err)
	})
}

func (w *damageWorld) waitSteppedDown(node int, name string) {
	w.t.Helper()
	w.wait(time.Minute, w.Node(node)+" to step down in "+name, func() error {
		if w.leads(node, name) && w.notices(node)[name] != "set_aside" {
			return errors.New("it leads a damaged replica")
		}
		return nil
	})
}
