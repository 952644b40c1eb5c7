// Package clocks gives nodes wrong clocks. The programs are built with a package time that adds an offset, so the host's clock
// never changes.
package clocks

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/internal/natsd/stream"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
)

const day = 24 * time.Hour

// skewedPrograms builds today's services, or for a comparison those of the commit in UNIBUS_CLOCK_COMMIT.
func skewedPrograms(t *testing.T) string {
	return cluster.BinariesWithClockSkew(t, os.Getenv("UNIBUS_CLOCK_COMMIT"))
}

// world is a supervised cluster with an application account, on which each node has its own clock.
type world struct {
	*team.World
	t           *testing.T
	app         jetstream.JetStream // through n1
	unsupervise map[int]func()
	names       int
}

func startWorld(t *testing.T, bin string) *world {
	const clockFile = "../clock" // a process runs in its node's log directory
	o := cluster.Options{Bin: bin, Accounts: []string{"shop"}, Env: map[cluster.Service]map[string]string{}}
	for _, s := range cluster.Services() {
		o.Env[s] = map[string]string{cluster.ClockFile: clockFile}
	}
	o.Env[cluster.Membership]["UNIBUS_STOP_SERVER"] = cluster.HaltCommand
	o.Edit = func(l *cluster.Layout) error {
		for i := range l.Ports {
			cluster.SetClock(t, filepath.Join(l.NodeDir(i+1), "clock"), 0)
		}
		return nil
	}
	w := &world{World: team.Start(t, o), t: t, unsupervise: map[int]func(){}}
	for _, i := range w.Nodes() {
		w.SetEnv(i, cluster.Membership, cluster.ClockFile, clockFile) // for the store commands
		w.unsupervise[i] = w.Supervise(i)
	}
	w.WriteAdminSeed(w.Admin)
	token := w.AddOldMachine("app", "shop", 30*day)
	cluster.WaitReady(t, time.Minute, "the application to connect", func() error {
		nc, err := w.Dial(1, nats.Token(token), nats.MaxReconnects(-1), nats.IgnoreAuthErrorAbort(), nats.IgnoreDiscoveredServers())
		if err == nil {
			w.app = stream.JetStream(nc)
		}
		return err
	})
	return w
}

func (w *world) newName(prefix string) string {
	w.names++
	return fmt.Sprint(prefix, w.names)
}

func (w *world) setClock(offset time.Duration, nodes ...int) {
	for _, i := range nodes {
		cluster.SetClock(w.t, filepath.Join(w.NodeDir(i), "clock"), offset)
	}
}

func (w *world) powerOff(nodes ...int) {
	for _, i := range nodes {
		w.unsupervise[i]()
		w.Kill(i)
	}
}

func (w *world) boot(i int) {
	w.unsupervise[i] = w.Supervise(i)
	w.StartNode(i, cluster.Authcallout, cluster.Membership)
}

func (w *world) run(line string) string {
	w.t.Helper()
	return w.MustRun(w.t, strings.Fields(line)...).Stdout
}

// retry repeats a request until it succeeds.
func (w *world) retry(what string, do func(context.Context) error) {
	w.t.Helper()
	cluster.WaitFor(w.t, 2*time.Minute, what, func() error {
		ctx, cancel := context.WithTimeout(w.t.Context(), 5*time.Second)
		defer cancel()
		err := do(ctx)
		if err != nil {
			cluster.Wait(ctx, 300*time.Millisecond)
		}
		return err
	})
}

func (w *world) waitForRecovery(nodes ...int) {
	w.t.Helper()
	w.retry("the nodes to recover", func(ctx context.Context) (err error) {
		for _, i := range nodes {
			err = errors.Join(err, w.Ready(ctx, i))
		}
		return err
	})
}

func (w *world) waitForServer(i int, isAlive bool) {
	w.t.Helper()
	cluster.WaitFor(w.t, time.Minute, "the server to start or stop", func() error {
		if w.Alive(i, cluster.NATS) != isAlive {
			return fmt.Errorf("n%d: running = %t", i, !isAlive)
		}
		return nil
	})
}

// waitForStatus waits until unibusctl status does or does not say these words, and returns its output.
func (w *world) waitForStatus(words string, want bool) (said string) {
	w.t.Helper()
	w.retry(fmt.Sprintf("%q in the status to be %t", words, want), func(ctx context.Context) error {
		r := w.CLI("status")
		said = strings.Join(strings.Fields(r.Stdout+r.Stderr), " ")
		if strings.Contains(said, words) == want && (want || r.Code == 0) {
			return nil
		}
		cluster.Wait(ctx, 2*time.Second)
		return errors.New(said)
	})
	return said
}

func (w *world) moveLeader(js jetstream.JetStream, name string, i int) {
	w.t.Helper()
	w.retry(w.Node(i)+" to lead "+name, func(ctx context.Context) error {
		s, err := js.Stream(ctx, name)
		if err != nil || s.CachedInfo().Cluster.Leader == w.Node(i) {
			return err
		}
		_, err = js.Conn().RequestWithContext(ctx, "$JS.API.STREAM.LEADER.STEPDOWN."+name,
			fmt.Appendf(nil, `{"placement":{"preferred":%q}}`, w.Node(i)))
		return errors.Join(errors.New("another node leads it"), err)
	})
}

// addStream creates a stream for the subjects NAME.>, and returns its leader.
func (w *world) addStream(config jetstream.StreamConfig) (leader string) {
	w.t.Helper()
	config.Subjects = []string{config.Name + ".>"}
	w.retry("create "+config.Name, func(ctx context.Context) error {
		s, err := w.app.CreateStream(ctx, config)
		if err == nil {
			leader = s.CachedInfo().Cluster.Leader
		}
		return err
	})
	return leader
}

func (w *world) publish(subject string, options ...jetstream.PublishOpt) {
	w.t.Helper()
	w.retry("publish "+subject, func(ctx context.Context) error {
		_, err := w.app.Publish(ctx, subject, []byte("x"), options...)
		return err
	})
}

// isStored reports whether a subject still has its message, and not just a marker of its removal.
func (w *world) isStored(subject string) (isFound bool) {
	w.t.Helper()
	name, _, _ := strings.Cut(subject, ".")
	w.retry("read "+subject, func(ctx context.Context) error {
		s, err := w.app.Stream(ctx, name)
		if err != nil {
			return err
		}
		m, err := s.GetLastMsgForSubject(ctx, subject)
		if isFound = err == nil && len(m.Data) > 0; errors.Is(err, jetstream.ErrMsgNotFound) {
			return nil
		}
		return err
	})
	return isFound
}
