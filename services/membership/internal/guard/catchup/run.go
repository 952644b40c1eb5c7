package catchup

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"time"

	"unibus.internal/services/membership/internal/guard/nodeenv"
)

// dialTimeout limits the search for another running node.
const dialTimeout = 2 * time.Second

// MaxDuration is the sum of a run's time limits. stopTimeout applies to the locks, to the server's answer whether it
// can stop cleanly, and to its exit.
const MaxDuration = 2*dialTimeout + loadTimeout + applyTimeout + 3*stopTimeout + guardTimeout

// ErrUncleanExit means that the server of a catch-up run crashed or was killed. The checks that precede a start must
// be repeated, because its files may be torn, or a guard may have killed it.
var ErrUncleanExit = errors.New("the nats-server of the catch-up run did not stop cleanly")

// Store describes the JetStream store of the stopped server.
type Store interface {
	IsRecoveringReplica() bool
	// SaveTerms reads the Raft terms of the streams and consumers. Call restore once the server has exited, to undo
	// the elections that they have begun in isolation. Call release in any case.
	SaveTerms(ctx context.Context) (restore func() error, release func(), err error)
}

// Run is the catch-up run of one node.
type Run struct {
	Server     string // the nats-server binary
	ConfigDir  string // contains node.env and the directory nats
	RecordsDir string // an existing directory outside the store, for the result and the lock
	Store      Store

	// IsClusterServing reports whether the other nodes serve without this one.
	IsClusterServing func(context.Context) bool

	// Guard protects the server with the given pid from a swapped disk and a wrong clock, by killing it. It runs in
	// its own goroutine, and should return when the server exits.
	Guard func(pid int)

	ServerLog io.Writer
	Log       *slog.Logger
}

func (r Run) configFile() string { return filepath.Join(r.ConfigDir, "nats", "catch-up.conf") }

// Do makes the catch-up run, unless it should be skipped, and logs and records the result. When it returns, the server
// has exited. The only error is one that wraps ErrUncleanExit.
func (r Run) Do(ctx context.Context) (err error) {
	began := time.Now()

	result := r.reasonToSkip(ctx)
	if result == "" {
		r.save(Interrupted) // in case this process dies
		result, err = r.runServer(ctx)
	}
	if result == noLeader {
		result = r.explainMissingLeader(ctx)
	}
	r.save(result)

	took := time.Since(began).Round(time.Millisecond)
	if result == Current {
		r.Log.Info("the catch-up run has updated the settings of this node's streams", "result", result, "took", took)
	} else {
		r.Log.Warn("this start is unprotected: a stream that was changed while the node was away may be missing messages here until it is repaired",
			"result", result, "why", result.Reason(), "took", took)
	}
	return err
}

// explainMissingLeader returns the result of a run whose server found no metadata leader.
func (r Run) explainMissingLeader(ctx context.Context) Result {
	if r.IsClusterServing(ctx) {
		return TimedOut // there is a leader, which the server hasn't reached
	}
	return NoPeers
}

// reasonToSkip returns why there should be no run, or "" if there should be one.
func (r Run) reasonToSkip(ctx context.Context) Result {
	settings, settingsErr := nodeenv.Read(filepath.Join(r.ConfigDir, "node.env"))
	_, configErr := os.Stat(r.configFile())

	switch {
	case settings["CATCH_UP"] == "off":
		return TurnedOff
	case settingsErr != nil || configErr != nil:
		return NoConfig
	case r.Store.IsRecoveringReplica():
		return Recovering
	case !isAnyListening(ctx, settings.PeerURLs()):
		return NoPeers // the whole cluster is starting, so there is nobody to catch up with
	}
	return ""
}

func (r Run) save(result Result) {
	if err := writeRecord(r.RecordsDir, record{Result: result}); err != nil {
		r.Log.Warn("cannot record the result of the catch-up run", "err", err)
	}
}

// isAnyListening reports whether the host and port of at least one of the URLs accepts a TCP connection.
func isAnyListening(ctx context.Context, urls []string) bool {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()

	results := make(chan bool, len(urls))
	for _, address := range urls {
		go func() { results <- isListening(ctx, address) }()
	}
	for range urls {
		if <-results {
			return true
		}
	}
	return false
}

func isListening(ctx context.Context, address string) bool {
	parsed, err := url.Parse(address)
	if err != nil {
		return false
	}

	conn, err := new(net.Dialer).DialContext(ctx, "tcp", parsed.Host)
	if err != nil {
		return false
	}
	_ = conn.Close() // nothing was written
	return true
}
