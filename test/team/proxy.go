package team

import (
	"errors"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
)

// Proxy runs `unibusctl proxy` on a free port. It has no profile, and is configured only by its flags.
type Proxy struct {
	Address string
	Log     cluster.Buffer

	t       testing.TB
	program string
	flags   []string
	cmd     *exec.Cmd
}

// StartProxy starts `unibusctl proxy` with the given flags. When the test ends, the proxy is killed, and its log is
// printed if the test failed.
func StartProxy(t testing.TB, flags ...string) *Proxy {
	t.Helper()
	p := &Proxy{Address: cluster.Loopback(cluster.FreePort(t)), t: t, program: filepath.Join(cluster.Binaries(t), "unibusctl"), flags: flags}
	p.Start()

	t.Cleanup(func() {
		p.Kill()
		if t.Failed() {
			t.Logf("the log of the proxy:\n%s", p.Log.String())
		}
	})
	return p
}

// StartTokenProxy starts a proxy that logs in at any node with the token in a file.
func StartTokenProxy(t testing.TB, c *cluster.Cluster, account bus.AppAccount, file string, flags ...string) *Proxy {
	t.Helper()
	login := []string{"--account", string(account), "--token-file", file, "--nats-url", c.URLs(c.NATSURL), "--ca", c.CA()}
	return StartProxy(t, append(login, flags...)...)
}

// Start starts the proxy process, which may be a restart after Stop or Kill, and waits until it prints its listening
// address.
func (p *Proxy) Start() {
	p.t.Helper()
	var stdout cluster.Buffer
	p.cmd = exec.CommandContext(p.t.Context(), p.program, append([]string{"proxy", "--listen", p.Address}, p.flags...)...)
	p.cmd.Env = cluster.WithRaceOptions([]string{"HOME=" + p.t.TempDir()})
	p.cmd.Stdout = &stdout
	p.cmd.Stderr = &p.Log
	NoError(p.t, p.cmd.Start())

	cluster.WaitFor(p.t, cluster.Patience, "the proxy's address", func() error {
		if !strings.Contains(stdout.String(), p.Address) {
			return errors.New(p.Log.String())
		}
		return nil
	})
}

// Stop sends SIGTERM, after which the proxy must exit with 0.
func (p *Proxy) Stop() {
	p.t.Helper()
	NoError(p.t, p.cmd.Process.Signal(syscall.SIGTERM))
	NoError(p.t, p.cmd.Wait())
}

// Kill kills the proxy to simulate a crash. It does nothing if the proxy isn't running.
func (p *Proxy) Kill() {
	_ = p.cmd.Process.Kill()
	_ = p.cmd.Wait()
}

// PID returns the ID of its process.
func (p *Proxy) PID() int { return p.cmd.Process.Pid }

// URL returns the URL that applications connect to.
func (p *Proxy) URL() string { return "nats://" + p.Address }

// Connect connects through the proxy as an application would, retrying until it succeeds. The connection is closed when
// the test ends.
func (p *Proxy) Connect(options ...nats.Option) (nc *nats.Conn) {
	p.t.Helper()
	cluster.WaitFor(p.t, cluster.Patience, "a connection through the proxy", func() (err error) {
		nc, err = nats.Connect(p.URL(), options...)
		return err
	})
	p.t.Cleanup(nc.Close)
	return nc
}

// WaitForLog waits until the proxy's log contains text.
func (p *Proxy) WaitForLog(text string) {
	p.t.Helper()
	cluster.WaitFor(p.t, cluster.Patience, "the proxy to log "+text, func() error {
		if !strings.Contains(p.Log.String(), text) {
			return errors.New("it has not")
		}
		return nil
	})
}
