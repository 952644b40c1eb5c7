package node

import (
	"bytes"
	"context"
	"crypto/tls"
	"maps"
	"net/http"
	"os/exec"
	"slices"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/health/condition"
	"unibus.internal/services/membership/internal/guard/catchup"
	"unibus.internal/services/membership/internal/node/repair"
	"unibus.internal/services/membership/internal/node/reporting"
)

const (
	// stopRetryInterval is the interval at which the stop command is repeated if the server
	// still runs.
	stopRetryInterval = 30 * time.Second
	// startDelay is how long the local nats-server must be unreachable before the start command is run. The command is
	// then repeated every startRetryInterval.
	startDelay         = 5 * time.Second
	startRetryInterval = 10 * time.Second
	// frozenTimeout is how long a server must be completely unresponsive before this node stops it
	// without the permission of its peers.
	frozenTimeout = 20 * time.Second
	// startTimeout limits the start command. In a local cluster, that command includes the catch-up run.
	startTimeout = repair.StopTimeout + catchup.MaxDuration
	// releaseTimeout is how long to wait for this node's services to release their leases before its nats-server is
	// stopped. If they take longer, the other nodes must wait for the leases to expire.
	releaseTimeout = 2 * time.Second

	frozenText          = "its nats-server was stopped: it was frozen"
	enableJetStreamText = "its nats-server restarts: " + jetStreamDisabledText
)

// supervisor stops the local nats-server while it is harming the cluster, and starts it whenever it is down. This
// process lacks the privileges to do either directly, so it runs a command that the operator has configured. The
// command provided in deploy/systemd starts a server only if that same command stopped it.
type supervisor struct {
	cfg         Config
	isConnected func() bool // this process has a connection to the server
	actions     chan string // the next argument for the command: "start" or "stop"

	stopReason          string        // why the server was stopped; "" once it answers again
	stopCode            bus.FaultCode // the code of stopReason
	restartsImmediately bool          // see isStoppedToRestart
	requestedAt         time.Time

	mu       sync.Mutex
	peerAPIs map[string]string // host:port by node
}

func newSupervisor(cfg Config) *supervisor {
	return &supervisor{
		cfg: cfg, isConnected: cfg.Conn.IsConnected, actions: make(chan string, 1), peerAPIs: map[string]string{},
	}
}

// setAPI stores the API address of another node.
func (s *supervisor) setAPI(node, api string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.peerAPIs[node] = api
}

// requestStopOrStart queues the command that stops or starts the local nats-server, if the node's health decision d or
// the server's health requires it. It returns the reason why the server was stopped, or "" if it wasn't.
func (s *supervisor) requestStopOrStart(d decision, health *serverHealth) string {
	now := s.cfg.Now()

	hasHungForLong := !health.hangingSince.IsZero() && now.Sub(health.hangingSince) >= frozenTimeout

	switch {
	case len(s.cfg.ServerCommand) == 0: // this node can't control its server
	case !health.unreachableSince.IsZero(): // the server is down
		// If this node stopped the server only to restart it, start it again quickly. Otherwise wait for startDelay.
		if s.isStoppedToRestart(now.Sub(health.unreachableSince)) {
			s.request("start", reporting.CheckInterval/2, now)
		} else if now.Sub(health.unreachableSince) >= startDelay {
			s.request("start", startRetryInterval, now)
		}
	case d.outOfService && d.stopFault().mustStop: // the node is leaving service, for a fault that requires a stop
		f := d.stopFault()
		// To get forgotten consumers back, the server must stay down until the metadata leader has compacted its log.
		restartsImmediately := condition.IsRepairRestart(f.Code) && f.Code != condition.RestartForMetadata
		s.recordStop(f.Code, "its nats-server was stopped: "+f.What, restartsImmediately)
		s.request("stop", stopRetryInterval, now)
	case health.jetStreamDisabled && hasSpace(health.storeDir):
		// A full disk disabled JetStream, and there is space again. Only a restart enables JetStream again. A restart
		// normally needs the other nodes' consent, but if all disks were full, none could give it. This server runs no
		// streams, so the restart harms nothing.
		s.recordStop(condition.WriteFailed, enableJetStreamText, true /* restartsImmediately */)
		s.request("stop", stopRetryInterval, now)
	case hasHungForLong && !s.isConnected():
		s.handleFrozenServer(health, now)
	case health.hangingSince.IsZero():
		// The server is responding, so clear the stop. A later fault needn't wait for a retry interval.
		s.recordStop("", "", false)
		s.requestedAt = time.Time{}
	}
	return s.stopReason
}

// handleFrozenServer stops a server that doesn't respond at all, if the other nodes are serving, and later starts it again.
func (s *supervisor) handleFrozenServer(health *serverHealth, now time.Time) {
	hasTriedStop := s.requestedAt.After(health.hangingSince)
	switch {
	case hasTriedStop && s.stopCode == condition.ServerHangs && s.restartsImmediately:
		// This node stopped the server for hanging, and it still doesn't answer. A firewall that drops packets
		// looks like that too, and the server may really be down now, so request a start. Someone may also have
		// started it already.
		s.request("start", startRetryInterval, now)
	case !hasTriedStop && health.peersServing:
		// Stop without the peers' consent, which cannot arrive through a frozen server. They already
		// serve without it, and its clients move to them only when their connections close.
		s.recordStop(condition.ServerHangs, frozenText, true /* restartsImmediately */)
		s.request("stop", stopRetryInterval, now)
	}
}

// request queues the command with the given action, unless one was requested within interval or is still queued.
func (s *supervisor) request(action string, interval time.Duration, now time.Time) {
	if now.Sub(s.requestedAt) < interval {
		return
	}
	select {
	case s.actions <- action:
		s.requestedAt = now
	default:
	}
}

func (s *supervisor) recordStop(code bus.FaultCode, reason string, restartsImmediately bool) {
	s.stopCode = code
	s.stopReason = reason
	s.restartsImmediately = restartsImmediately
}

// isStoppedToRestart reports whether this node stopped its server only to start it again, and not for a disk or clock
// fault that takes time to pass. The start is then urgent: until the server is back, its single-replica streams are
// unavailable, and a second failure costs the quorum. After stopRetryInterval of downtime, starts are repeated at the
// usual pace.
func (s *supervisor) isStoppedToRestart(downtime time.Duration) bool {
	return s.restartsImmediately && downtime < stopRetryInterval
}

// enoughFreeBytes is the free space that suffices for a restart on a disk of any size.
const enoughFreeBytes = 1 << 30

// hasSpace reports whether a directory has enough free space for a restart: a tenth of its disk, or enoughFreeBytes.
func hasSpace(dir string) bool {
	free, size := diskSpace(dir)
	return free > min(size/10, enoughFreeBytes)
}

// stopFault returns the fault for which the server must be stopped, or the zero value.
func (d decision) stopFault() fault {
	for _, f := range d.faults {
		if f.mustStop {
			return f
		}
	}
	return fault{}
}

// run executes the requested start and stop commands one at a time, until ctx is canceled.
func (s *supervisor) run(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case action := <-s.actions:
			// Let the services release their leases first, which they can't do without the server. If that times out,
			// the other nodes must wait for the leases to expire.
			if action == "stop" {
				releaseCtx, cancel := context.WithTimeout(ctx, releaseTimeout)
				_ = s.cfg.WaitReleased(releaseCtx)
				cancel()
			}
			s.runCommand(ctx, action)
		}
	}
}

// runCommand runs the operator's server command with action ("start" or "stop") as its last argument, and logs any
// failure or output.
func (s *supervisor) runCommand(ctx context.Context, action string) {
	ctx, cancel := context.WithTimeout(ctx, timeoutOf(action))
	defer cancel()

	args := append(slices.Clone(s.cfg.ServerCommand[1:]), action)
	cmd := exec.CommandContext(ctx, s.cfg.ServerCommand[0], args...)
	output, err := cmd.CombinedOutput()
	output = bytes.TrimSpace(output)
	if err != nil {
		s.cfg.Log.Error("the command for this node's nats-server failed", "word", action, "err", err, "said", string(output))
	} else if len(output) > 0 {
		s.cfg.Log.Info("the command for this node's nats-server succeeded", "word", action, "said", string(output))
	}
}

// timeoutOf returns how long the server command may take for action, which is "start" or "stop".
func timeoutOf(action string) time.Duration {
	if action == "start" {
		return startTimeout
	}
	return repair.StopTimeout
}

// peersAreServing reports whether two other nodes are serving. It queries their HTTPS APIs, because this node receives
// no health reports while its nats-server is down.
func (s *supervisor) peersAreServing(ctx context.Context) bool {
	roots, err := s.cfg.Roots()
	if err != nil {
		return false
	}

	client := &http.Client{
		Timeout: reporting.CheckTimeout,
		Transport: &http.Transport{
			DisableKeepAlives: true,
			TLSClientConfig:   &tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS12},
		},
	}

	s.mu.Lock()
	apis := slices.Collect(maps.Values(s.peerAPIs))
	s.mu.Unlock()

	serving := 0
	for _, api := range apis {
		req, err := http.NewRequestWithContext(ctx, http.MethodHead, "https://"+api+"/healthz", nil)
		if err != nil {
			continue
		}
		if resp, err := client.Do(req); err == nil {
			_ = resp.Body.Close()
			if resp.StatusCode == http.StatusOK {
				serving++
			}
		}
	}
	return serving >= reporting.MinServingPeers
}
