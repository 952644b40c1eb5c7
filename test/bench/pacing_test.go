package bench

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/internal/control/record"
	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/tier"
)

// With 1,000 connections, no node paces because of wrong passwords, a frozen auth service, a rolling restart or a lost quorum.
func TestPacingIgnoresOtherTrouble(t *testing.T) {
	tier.Long(t, tier.Alone)
	s := startCrowdedUnibus(t, 1000, false)
	s.RaisePriority()
	s.crowd.add(t, crowdCommand(s.world), s.logins)
	neverPaced := func() error {
		for _, i := range s.Nodes() {
			if s.PID(i, cluster.Pacer) != 0 {
				return fmt.Errorf("%s has paced its clients", s.Node(i))
			}
		}
		return nil
	}

	stop := s.sendWrongPasswords(1)
	tries, failures := s.logInBeside(s.Nodes(), func() { cluster.Hold(t, 15*time.Second, "no pacing for wrong passwords", neverPaced) })
	s.Pause(1, cluster.Authcallout)
	cluster.Hold(t, 6*time.Second, "no pacing for a frozen auth service", neverPaced)
	s.Resume(1, cluster.Authcallout)
	cluster.Hold(t, 5*time.Second, "no pacing for a resumed auth service", neverPaced)
	rejected := stop()
	t.Logf("%d wrong passwords were rejected, and %d of %d valid logins failed", rejected, failures, tries)
	if rejected < 1000 || failures > 0 {
		t.Error("want at least 1000 rejections, and no failed login")
	}

	for _, i := range s.Nodes() {
		s.WaitHealthy(time.Minute)
		s.crowd.timeReturn(t, func() { s.restartGracefully(i) })
	}
	s.WaitHealthy(time.Minute)
	cluster.Hold(t, time.Second, "no pacing for a rolling restart", neverPaced)

	s.crowd.timeReturn(t, func() {
		s.Kill(3) // it restarted last, so it has no clients
		s.Kill(2)
		cluster.Hold(t, 12*time.Second, "no pacing while the lease runs out", neverPaced)
		stop := s.sendWrongPasswords(1) // these logins get no answer
		defer stop()
		cluster.Hold(t, 18*time.Second, "no pacing without a quorum", neverPaced)
		stop()
		s.StartNode(2)
		s.StartNode(3)
	})
	cluster.Hold(t, time.Second, "no pacing when the quorum returns", neverPaced)
}

// While one address opens far more connections than pacing allows, every connection from another address gets through.
// Together they stay within the rate.
func TestPacingLeavesRoomForOtherAddresses(t *testing.T) {
	tier.Long(t, tier.Timed)
	const (
		rate     = 100
		duration = 6 * time.Second
	)
	c := cluster.Start(t, cluster.Options{Networks: true})
	c.EnablePacing()
	if err := os.WriteFile(filepath.Join(c.NodeDir(1), "pace"), fmt.Appendln(nil, rate, 1), 0o600); err != nil {
		t.Fatal(err)
	}
	cluster.WaitFor(t, cluster.Patience, "the rule", func() error {
		if !c.IsPacing(1) {
			return errors.New("it is not loaded")
		}
		return nil
	})

	// The timeout ends an attempt before the kernel repeats its SYN packet.
	var attempts sync.WaitGroup
	began := time.Now()
	connectEvery := func(interval time.Duration, source string) (tries, accepted *atomic.Int64) {
		tries, accepted = new(atomic.Int64), new(atomic.Int64)
		dialer := dialerFrom(source, 900*time.Millisecond)
		attempts.Go(func() {
			for ticks := time.Tick(interval); time.Since(began) < duration; <-ticks {
				tries.Add(1)
				attempts.Go(func() {
					if conn, err := dialer.Dial("tcp", strings.TrimPrefix(c.NATSURL(1), "tls://")); err == nil {
						accepted.Add(1)
						_ = conn.Close()
					}
				})
			}
		})
		return tries, accepted
	}
	otherTries, otherAccepted := connectEvery(700*time.Millisecond, c.AddClientAddress())
	busyTries, busyAccepted := connectEvery(4*time.Millisecond, "")
	attempts.Wait()

	t.Logf("accepted %d of %d from the busy address, and %d of %d from the other",
		busyAccepted.Load(), busyTries.Load(), otherAccepted.Load(), otherTries.Load())
	if otherAccepted.Load() < otherTries.Load() {
		t.Error("the busy address has kept the other one out")
	}
	seconds := time.Since(began).Seconds()
	if total := float64(busyAccepted.Load() + otherAccepted.Load()); total < rate*duration.Seconds()/2 || total > rate*seconds {
		t.Errorf("%.0f connections were accepted in %.1f s, at a rate of %d", total, seconds, rate)
	}
}

// sendWrongPasswords tries an unknown token on node i often enough to start the auth service's test logins.
func (s *crowdedSite) sendWrongPasswords(i int) (stop func() (rejected int64)) {
	const perSecond = 110
	token, _ := record.GenerateLoginToken()
	ctx, cancel := context.WithCancel(s.T.Context())
	var attempts sync.WaitGroup
	var rejected atomic.Int64
	attempts.Go(func() {
		for ticks := time.Tick(time.Second / perSecond); ctx.Err() == nil; <-ticks {
			attempts.Go(func() {
				nc, err := nats.Connect(s.NATSURL(i), nats.Token(token), nats.Secure(s.TLSConfig), nats.IgnoreDiscoveredServers())
				if errors.Is(err, nats.ErrAuthorization) {
					rejected.Add(1)
				}
				nc.Close()
			})
		}
	})
	return func() int64 {
		cancel()
		attempts.Wait()
		return rejected.Load()
	}
}

// restartGracefully restarts node i as its units do, with nats-server in lame duck mode.
func (s *crowdedSite) restartGracefully(i int) {
	s.Term(i, cluster.Membership, cluster.Authcallout)
	if err := syscall.Kill(s.PID(i, cluster.NATS), syscall.SIGUSR2); err != nil {
		s.T.Fatal(err)
	}
	cluster.WaitReady(s.T, time.Minute, "nats-server to exit", func() error {
		if s.Alive(i, cluster.NATS) {
			return errors.New("it is still running")
		}
		return nil
	})
	s.StartNode(i)
	s.RaisePriority()
}

// Go, JavaScript and Python clients that follow the guide all return during a paced recovery. Pacing starts although no login
// request reaches an auth service, and stops automatically.
func TestClientsOutlastPacing(t *testing.T) {
	tier.Long(t, tier.Alone)
	const perLibrary = 40
	size := 1500
	if cluster.Full {
		size = 6000
	}
	modules := external.InstallModules(t, cluster.RepositoryFile("test/programs/testdata/echo/echo.cjs"))
	s := startCrowdedUnibus(t, size, false)
	goCommand := crowdCommand(s.world)
	libraries := [][]string{
		slices.Concat(goCommand, []string{"-guide"}),
		{"env", "NODE_PATH=" + modules + "/node_modules", "node", "-e", fmt.Sprintf(javaScriptCrowd, s.guideExample("js"))},
	}
	if path := os.Getenv("UNIBUS_NATS_PY"); path != "" {
		example := strings.ReplaceAll(s.guideExample("python"), "\n", "\n    ")
		libraries = append(libraries, []string{"env", "PYTHONPATH=" + path, "python3", "-B", "-c", fmt.Sprintf(pythonCrowd, example)})
	} else {
		t.Log("SKIP nats.py is not installed here: see NATS_PY in the Makefile")
	}
	for n, command := range libraries {
		s.crowd.add(t, command, s.logins[n*perLibrary:][:perLibrary])
	}
	s.crowd.add(t, goCommand, s.logins[s.crowd.size:])

	leader, survivors := s.findLeader()
	waitForPacing := func(want bool) {
		cluster.WaitFor(t, 2*time.Minute, fmt.Sprint("pacing to be ", want), func() error {
			if s.IsPacing(survivors[0]) != want || s.IsPacing(survivors[1]) != want {
				return errors.New("not on both nodes")
			}
			return nil
		})
	}
	took := s.crowd.timeReturn(t, func() {
		for _, i := range survivors { // so that logins are late even on a fast machine
			s.Pause(i, cluster.NATS)
			defer s.Resume(i, cluster.NATS)
		}
		s.Kill(leader)
		waitForPacing(true)
	})
	t.Logf("all back after %.0f s: %+v", took, s.crowd.byProcess())
	waitForPacing(false)
	s.logPacing()
}

// guideExample returns the guide's code for connecting in a language, with this cluster's addresses.
func (s *crowdedSite) guideExample(language string) string {
	_, section, _ := strings.Cut(cluster.ReadRepositoryFile(s.T, "docs/programs/account-logins.md"), "### Configure your client library")
	_, code, _ := strings.Cut(section, "```"+language+"\n")
	code, _, isFound := strings.Cut(code, "```")
	if !isFound {
		s.T.Fatalf("the guide has no example in %s", language)
	}
	return strings.NewReplacer(
		"tls://n1:4250", s.NATSURL(1), "tls://n2:4250", s.NATSURL(2), "tls://n3:4250", s.NATSURL(3), "client-ca.crt", s.CA(),
	).Replace(code)
}

// These programs run the guide's example for each token on their input, and report like unibus-crowd.
const (
	javaScriptCrowd = `
const { connect } = require("@nats-io/transport-node");
/** @type {Set<string>} */
const connected = new Set();
let drops = 0, gaveUp = 0;
setInterval(() => console.log([connected.size, drops, gaveUp, 0, 0].join(" ")), 200);
require("fs").readFileSync(0, "utf8").split("\n").forEach(async (/** @type {string} */ token) => {
  %s
  connected.add(token);
  nc.closed().then(() => { connected.delete(token); gaveUp++; });
  for await (const { type } of nc.status()) {
    if (type === "disconnect" && connected.delete(token)) drops++;
    if (type === "reconnect") connected.add(token);
  }
});`
	pythonCrowd = `
import asyncio, logging, ssl, sys
import nats

async def connect(token: str) -> nats.NATS:
    %s
    return nc

async def main() -> None:
    logging.disable()
    clients = [await connect(token) for token in sys.stdin.read().split()]
    while True:
        drops = sum(nc.stats["reconnects"] for nc in clients)
        print(sum(nc.is_connected for nc in clients), drops, sum(nc.is_closed for nc in clients), 0, 0, flush=True)
        await asyncio.sleep(0.2)

asyncio.run(main())`
)
