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

	"unibus.internal/services/membership/internal/nodeenv"
)

const (
	// maxRaftGroups is the most replicated streams and consumers for which a run is worth trying. A larger store isn't
	// current within routeTimeout, and would only be loaded again.
	maxRaftGroups = 300
	// retryInterval is how long runs are skipped after one has failed, so that a crash loop doesn't get slower.
	retryInterval = time.Minute
	// attemptWindow is how long after a run's start another attempt may begin. A small store gets three attempts, and
	// one that is slow to load gets only one.
	attemptWindow = 8 * time.Second
	// dialTimeout limits the search for another running node.
	dialTimeout = 2 * time.Second
)

// MaxDuration is the sum of a run's time limits. The last attempt begins within attemptWindow, and may wait for
// stopTimeout twice: for the lock, and for its server to exit.
const MaxDuration = dialTimeout + attemptWindow + loadTimeout + routeTimeout + replayTimeout + 2*stopTimeout + guardTimeout

// ErrUncleanExit means that the server of a catch-up run crashed or was killed. The checks that precede a start must
// be repeated, because its files may be torn, or a guard may have killed it.
var ErrUncleanExit = errors.New("the nats-server of the catch-up run did not stop cleanly")

// Store describes the JetStream store of the stopped server.
type Store interface {
	CountRaftGroups() int
	IsRecoveringReplica() bool
}

// Run is the catch-up run of one node.
type Run struct {
	Server     string // the nats-server binary
	ConfigDir  string // contains node.env and the directory nats
	RecordsDir string // an existing directory outside the store, for the result and the lock
	Store      Store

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
	rec := readRecord(r.RecordsDir)

	if rec.Result = r.reasonToSkip(ctx, rec.FailedAt); rec.Result == "" {
		// Record a failure in advance, in case this process dies.
		r.save(record{Result: Interrupted, FailedAt: began})

		rec = record{}
		if rec.Result, err = r.runAttempts(ctx); rec.Result != Current {
			rec.FailedAt = time.Now() // not began, because a slow run can take all of retryInterval
		}
	}
	r.save(rec)

	took := time.Since(began).Round(time.Millisecond)
	if rec.Result == Current {
		r.Log.Info("the catch-up run has updated the settings of this node's streams", "result", rec.Result, "took", took)
	} else {
		r.Log.Warn("this start is unprotected: a stream that was changed while the node was away may be missing messages here until it is repaired",
			"result", rec.Result, "why", rec.Result.Reason(), "took", took)
	}
	return err
}

// runAttempts runs the server, and starts it again if it only needs more time.
//
// A server that has missed changes needs two heartbeats from the metadata leader. They can be two seconds apart, so
// routeTimeout is often too short. A restart resets the election timers that limit routeTimeout. The server keeps the
// changes that it has received, and then needs only one heartbeat.
func (r Run) runAttempts(ctx context.Context) (Result, error) {
	began := time.Now()
	for {
		result, err := r.runServer(ctx)
		switch {
		case result != behindLeader:
			return result, err
		case ctx.Err() != nil:
			return Interrupted, nil
		case time.Since(began) > attemptWindow:
			return TimedOut, nil
		}
		r.Log.Info("restarting the server of the catch-up run, because it hasn't applied all the metadata yet")
	}
}

// reasonToSkip returns why there should be no run, or "" if there should be one. failedAt is when the last run
// failed, if it did.
func (r Run) reasonToSkip(ctx context.Context, failedAt time.Time) Result {
	settings, settingsErr := nodeenv.Read(filepath.Join(r.ConfigDir, "node.env"))
	_, configErr := os.Stat(r.configFile())

	switch {
	case settings["CATCH_UP"] == "off":
		return TurnedOff
	case settingsErr != nil || configErr != nil:
		return NoConfig
	case r.Store.CountRaftGroups() > maxRaftGroups:
		return TooLarge
	case r.Store.IsRecoveringReplica():
		return Recovering
	case time.Since(failedAt).Abs() < retryInterval:
		return Repeated
	case !isAnyListening(ctx, settings.PeerURLs()):
		return NoPeers // the whole cluster is starting, so there is nobody to catch up with
	}
	return ""
}

func (r Run) save(rec record) {
	if err := writeRecord(r.RecordsDir, rec); err != nil {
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
