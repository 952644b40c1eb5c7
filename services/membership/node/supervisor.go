package node

import (
	"bytes"
	"context"
	"crypto/tls"
	"maps"
	"net/http"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"time"

	"unibus.internal/bus/stream"
)

const (
	// stopRetryInterval is the interval at which the stop command is repeated if the server
	// still runs.
	stopRetryInterval = 30 * time.Second
	// startDelay is how long the local nats-server must be unreachable before the start command is run. The command is
	// then repeated every startRetryInterval.
	startDelay, startRetryInterval = 5 * time.Second, 10 * time.Second
	// frozenTimeout is how long a server must be completely unresponsive before this node stops it
	// without the permission of its peers.
	frozenTimeout = 20 * time.Second
	// commandTimeout limits the stop and start commands. It is longer than a stop takes, because
	// the stop command kills the server after 2 s.
	commandTimeout = 20 * time.Second
	// releaseTimeout is how long to wait for this node's services to release their leases before its nats-server is
	// stopped. If they take longer, the other nodes must wait for the leases to expire.
	releaseTimeout = 2 * time.Second

	frozenText = "its nats-server was stopped: it was frozen"
)

// supervisor stops the local nats-server while it is harming the cluster, and starts it whenever it is down. This
// process lacks the privileges to do either directly, so it runs a command that the operator has configured. The
// command provided in deploy/systemd starts a server only if that same command stopped it.
type supervisor struct {
	cfg         Config
	isConnected func() bool // this process has a connection to the server
	actions     chan string // the next argument for the command: "start" or "stop"

	stopReason  string // why the server was stopped; "" once it answers again
	requestedAt time.Time

	mu       sync.Mutex
	peerAPIs map[string]string // host:port by node
}

func newSupervisor(cfg Config) *supervisor {
	return &supervisor{
		cfg: cfg, isConnected: cfg.Conn.IsConnected, actions: make(chan string, 1), peerAPIs: map[string]string{},
	}
}

// setAPI stores the API address of another node.
func (k *supervisor) setAPI(node, api string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.peerAPIs[node] = api
}

// decide requests that the local nats-server be stopped or started, as required by the node's health decision v and the
// server's health e. It returns the reason why the server was stopped, or "" if it was not.
func (k *supervisor) decide(v decision, e *serverHealth) string {
	now := k.cfg.Now()
	request := func(action string, every time.Duration) {
		if now.Sub(k.requestedAt) < every {
			return
		}
		select {
		case k.actions <- action:
			k.requestedAt = now
		default:
		}
	}
	switch {
	case len(k.cfg.ServerCommand) == 0:
	case !e.unreachableSince.IsZero():
		if strings.HasSuffix(k.stopReason, restartToRecoverText) { // a stream waits for it
			request("start", checkInterval/2)
		} else if now.Sub(e.unreachableSince) >= startDelay {
			request("start", startRetryInterval)
		}
	case v.outOfService && v.stopReason() != "":
		k.stopReason = "its nats-server was stopped: " + v.stopReason()
		request("stop", stopRetryInterval)
	case e.jetStreamDisabled && hasSpace(e.storeDir):
		// If all disks were full, no node has agreed. A restart harms no stream, because
		// this server serves none, and nothing else brings them back.
		k.stopReason = "its nats-server restarts: " + jetStreamDisabledText
		request("stop", stopRetryInterval)
	case !e.hangingSince.IsZero() && now.Sub(e.hangingSince) >= frozenTimeout && !k.isConnected():
		switch tried := k.requestedAt.After(e.hangingSince); {
		case tried && k.stopReason == frozenText:
			// A firewall that drops packets looks like a frozen server, but a stop does not
			// help. The server may be down now, or somebody has started it.
			request("start", startRetryInterval)
		case !tried && e.peersServing:
			// The other nodes serve without this server. They cannot agree to anything over
			// it, and lose nothing. Its clients wait until it closes.
			k.stopReason = frozenText
			request("stop", stopRetryInterval)
		}
	case e.hangingSince.IsZero():
		k.stopReason, k.requestedAt = "", time.Time{} // a later fault is a new one
	}
	return k.stopReason
}

// hasSpace reports whether a directory has enough free space for the server to be restarted.
func hasSpace(dir string) bool {
	free, size := diskSpace(dir)
	return free > 0 && free > min(size/10, 1<<30)
}

// stopReason returns the fault for which the server must be stopped, or "".
func (v decision) stopReason() string {
	for _, f := range v.faults {
		if f.mustStop {
			return f.What
		}
	}
	return ""
}

func (k *supervisor) run(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case action := <-k.actions:
			if action == "start" && k.isClockWrong(ctx) {
				k.cfg.Log.Warn("this node's nats-server stays stopped: the clock is wrong")
				continue
			}
			if action == "stop" {
				releasing, cancel := context.WithTimeout(ctx, releaseTimeout)
				_ = k.cfg.WaitReleased(releasing)
				cancel()
			}
			k.runCommand(ctx, action)
		}
	}
}

func (k *supervisor) runCommand(ctx context.Context, action string) {
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, k.cfg.ServerCommand[0], append(k.cfg.ServerCommand[1:len(k.cfg.ServerCommand):len(k.cfg.ServerCommand)], action)...) //nolint:gosec // the operator's own setting
	output, err := cmd.CombinedOutput()
	output = bytes.TrimSpace(output)
	if err != nil {
		k.cfg.Log.Error("the command for this node's nats-server failed", "word", action, "err", err, "said", string(output))
	} else if len(output) > 0 {
		k.cfg.Log.Info("the command for this node's nats-server succeeded", "word", action, "said", string(output))
	}
}

// isClockWrong reports whether two other nodes disagree with the local clock.
func (k *supervisor) isClockWrong(ctx context.Context) bool {
	return k.twoPeersMatch(ctx, func(r *http.Response) bool {
		at, err := http.ParseTime(r.Header.Get("Date"))
		// the Date header has whole seconds
		return err == nil && wallClock(k.cfg.Now).Sub(at.Add(time.Second/2)).Abs() > stream.ClockTolerance+time.Second
	})
}

// peersAreServing reports whether two other nodes serve.
func (k *supervisor) peersAreServing(ctx context.Context) bool {
	return k.twoPeersMatch(ctx, func(r *http.Response) bool { return r.StatusCode == http.StatusOK })
}

// twoPeersMatch reports whether the /healthz responses of at least two peers satisfy match. It queries their HTTPS
// APIs, because this node receives no health reports while its nats-server is down. A peer that does not respond is not
// a match.
func (k *supervisor) twoPeersMatch(ctx context.Context, match func(*http.Response) bool) bool {
	roots, err := k.cfg.Roots()
	if err != nil {
		return false
	}
	client := &http.Client{
		Timeout: checkTimeout,
		Transport: &http.Transport{
			DisableKeepAlives: true,
			TLSClientConfig:   &tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS12},
		},
	}
	k.mu.Lock()
	apis := slices.Collect(maps.Values(k.peerAPIs))
	k.mu.Unlock()
	count := 0
	for _, api := range apis {
		req, err := http.NewRequestWithContext(ctx, http.MethodHead, "https://"+api+"/healthz", nil)
		if err != nil {
			continue
		}
		if resp, err := client.Do(req); err == nil {
			_ = resp.Body.Close()
			if match(resp) {
				count++
			}
		}
	}
	return count >= minServingPeers
}
