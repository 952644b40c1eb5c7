package accounts

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
)

// shopWorld is a cluster with the account shop, and a user who may do everything there.
type shopWorld struct {
	loginWorld
	program *team.Person
}

// startShop starts a cluster whose account shop has these limits.
func startShop(t *testing.T, limits string, o cluster.Options) shopWorld {
	t.Helper()
	o.Accounts = []string{"shop " + limits}
	w := loginWorld{startWorld(t, o), t}
	return shopWorld{w, w.granted("program")}
}

func (w shopWorld) in(t *testing.T) shopWorld { return shopWorld{w.loginWorld.in(t), w.program} }

// dialShop connects the program to node i once, with the default inbox.
func (w shopWorld) dialShop(i int, more ...nats.Option) (*nats.Conn, error) {
	options := []nats.Option{nats.Nkey(w.program.Key().NKey(), w.program.Sign), nats.Token("APP_shop"), nats.Timeout(10 * time.Second)}
	return w.Dial(i, append(options, more...)...)
}

func (w shopWorld) connectShop(i int, more ...nats.Option) (nc *nats.Conn) {
	w.t.Helper()
	cluster.WaitReady(w.t, time.Minute, "a login to shop", func() (err error) {
		nc, err = w.dialShop(i, more...)
		return err
	})
	return nc
}

func (w shopWorld) jetStream(i int) jetstream.JetStream {
	w.t.Helper()
	js, err := jetstream.New(w.connectShop(i))
	noError(w.t, err)
	return js
}

// eventually repeats a JetStream call until it succeeds. One that is sent during an election gets no answer.
func eventually(t *testing.T, what string, call func(ctx context.Context) error) {
	t.Helper()
	cluster.WaitFor(t, 2*time.Minute, what, func() error {
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		return call(ctx)
	})
}

// createStream creates a stream with this many messages on the subject of its name, and returns the name of its leader.
func createStream(t *testing.T, js jetstream.JetStream, config jetstream.StreamConfig, messages int) (leader string) {
	t.Helper()
	eventually(t, "stream "+config.Name, func(ctx context.Context) error {
		s, err := js.CreateStream(ctx, config)
		if err == nil {
			leader = s.CachedInfo().Cluster.Leader
		}
		return err
	})
	for n := range messages {
		eventually(t, "a message in "+config.Name, func(ctx context.Context) error {
			_, err := js.Publish(ctx, config.Name, []byte("order"), jetstream.WithMsgID(fmt.Sprint(n)))
			return err
		})
	}
	return leader
}

func moveLeader(t *testing.T, js jetstream.JetStream, name, node string) {
	t.Helper()
	eventually(t, node+" to lead "+name, func(ctx context.Context) error {
		s, err := js.Stream(ctx, name)
		if err != nil {
			return err
		}
		leader := s.CachedInfo().Cluster.Leader
		if leader == node {
			return nil
		}
		request := fmt.Appendf(nil, `{"placement":{"preferred":%q}}`, node)
		if _, err := js.Conn().RequestWithContext(ctx, "$JS.API.STREAM.LEADER.STEPDOWN."+name, request); err != nil {
			return err
		}
		return fmt.Errorf("%s leads it", leader)
	})
}

func wantMessages(t *testing.T, js jetstream.JetStream, name string, want uint64) {
	t.Helper()
	eventually(t, fmt.Sprintf("%d messages in %s", want, name), func(ctx context.Context) error {
		s, err := js.Stream(ctx, name)
		if err == nil && s.CachedInfo().State.Msgs != want {
			err = fmt.Errorf("it has %d", s.CachedInfo().State.Msgs)
		}
		return err
	})
}

func nodeNumber(name string) int { return int(name[1] - '0') }

// waitForOutput repeats a command of the admin until it exits with this code and prints all these words.
func (w loginWorld) waitForOutput(code int, args string, words ...string) {
	w.t.Helper()
	cluster.WaitFor(w.t, 2*time.Minute, fmt.Sprintf("unibusctl %s to exit with %d and say %q", args, code, words), func() error {
		if r := w.CLI(strings.Fields(args)...); !hasOutput(r, code, words) {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
}

// waitForShop waits until the state of the account passes a check.
func (w loginWorld) waitForShop(what string, check func(bus.AppAccountInfo) bool) (info bus.AppAccountInfo) {
	w.t.Helper()
	api := w.SDK(w.t, w.Admin)
	eventually(w.t, what, func(ctx context.Context) error {
		list, err := api.AppAccounts(ctx, bus.AppAccountQuery{Account: "shop"})
		if err != nil || len(list.Missing) > 0 || len(list.Accounts) != 1 || !check(list.Accounts[0]) {
			return fmt.Errorf("%+v (%w)", list, err)
		}
		info = list.Accounts[0]
		return nil
	})
	return info
}

// localCluster is a cluster of unibusctl local.
type localCluster struct {
	t              *testing.T
	bin, home, dir string
	portBase       int
}

func startLocal(t *testing.T) localCluster {
	t.Helper()
	l := localCluster{t: t, bin: cluster.Binaries(t), home: cluster.TempDir(t), portBase: cluster.ReservePorts(t)}
	l.dir = filepath.Join(l.home, "run")
	t.Cleanup(func() { l.run(0, "local down") })
	t.Cleanup(l.printLogsIfFailed)
	l.run(0, "local up")
	return l
}

func (l localCluster) printLogsIfFailed() {
	if !l.t.Failed() {
		return
	}

	files, _ := filepath.Glob(filepath.Join(l.dir, "*", "log", "*.log"))
	for _, file := range files {
		l.t.Logf("--- %s ---\n%s", file, cluster.Tail(file, 100))
	}
}

// turnOffCatchUp lets later starts of a node leave its replicas incomplete.
func (l localCluster) turnOffCatchUp() {
	l.t.Helper()
	path := filepath.Join(l.dir, "nodes.env")
	inventory, err := os.ReadFile(path)
	noError(l.t, err)
	noError(l.t, os.WriteFile(path, append(inventory, "CATCH_UP=off\n"...), 0o600))
	l.run(0, "local up")
}

// run runs unibusctl, which must exit with this code and print these words. It returns stdout.
func (l localCluster) run(code int, args string, words ...string) string {
	l.t.Helper()
	r := team.RetryCommand(func() cluster.Result {
		cmd := exec.CommandContext(context.WithoutCancel(l.t.Context()), filepath.Join(l.bin, "unibusctl"), strings.Fields(args)...)
		cmd.Env = []string{
			"PATH=" + os.Getenv("PATH"), "HOME=" + l.home, "XDG_CONFIG_HOME=" + filepath.Join(l.home, ".config"),
			"UNIBUS_RUN_DIR=" + l.dir, fmt.Sprint("UNIBUS_PORT_BASE=", l.portBase),
		}
		var stdout, stderr strings.Builder
		cmd.Stdout, cmd.Stderr = &stdout, &stderr
		_ = cmd.Run() // the exit code tells
		return cluster.Result{Stdout: stdout.String(), Stderr: stderr.String(), Code: cmd.ProcessState.ExitCode()}
	})
	if !hasOutput(r, code, words) {
		l.t.Fatalf("unibusctl %s: %+v, want exit %d and %q", args, r, code, words)
	}
	return r.Stdout
}

// connectShop grants the account shop to the admin, and connects with a token. The connection outlasts restarts.
func (l localCluster) connectShop() jetstream.JetStream {
	l.t.Helper()
	l.run(0, "account grant shop admin")
	token := strings.TrimSpace(l.run(0, "token create --account shop"))
	var nc *nats.Conn
	cluster.WaitReady(l.t, patience, "a login", func() (err error) {
		nc, err = nats.Connect("tls://"+cluster.Loopback(l.portBase), nats.Token(token), nats.MaxReconnects(-1), nats.IgnoreAuthErrorAbort(),
			nats.RootCAs(filepath.Join(l.dir, "pki", "client-ca.crt")))
		return err
	})
	l.t.Cleanup(nc.Close)
	js, err := jetstream.New(nc)
	noError(l.t, err)
	return js
}

func hasOutput(r cluster.Result, code int, words []string) bool {
	return r.Code == code && !slices.ContainsFunc(words, func(word string) bool { return !strings.Contains(r.Stdout+r.Stderr, word) })
}
