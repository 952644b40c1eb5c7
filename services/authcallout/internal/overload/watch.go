package overload

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	"unibus.internal/internal/atomicfile"
	"unibus.internal/internal/tick"
)

// requestFile holds the rate, and a number that changes with every write. unibus-pace.path watches it.
const requestFile = "pace"

// Config configures a Watcher.
type Config struct {
	ProcNet fs.FS
	Port    int    // of the local nats-server
	LogIn   func() // makes a test login, and returns when that has succeeded or failed; calls may overlap
	MaxRate int    // new connections per second; 0 turns pacing off
	Dir     string // for the request file
	Log     *slog.Logger
}

// Watcher watches one node for an overload. The zero value is ready, and safe for concurrent use.
type Watcher struct {
	isOverloaded atomic.Bool
	rate         atomic.Int64
}

// IsOverloaded reports whether the node is overloaded or still recovering.
func (w *Watcher) IsOverloaded() bool { return w.isOverloaded.Load() }

// Rate returns the requested limit in new connections per second, or 0 if there is none.
func (w *Watcher) Rate() int { return int(w.rate.Load()) }

// Run watches the node for a login overload until ctx is canceled. During an overload it keeps rewriting the request
// file, which asks unibus-pace.service to limit new connections. It removes the file before it returns.
func (w *Watcher) Run(ctx context.Context, cfg Config) {
	totalOpened, err := countOpened(cfg.ProcNet)
	if err != nil {
		cfg.Log.Warn("cannot count new connections, so a reconnect storm will not be detected", "err", err)
		return
	}
	defer func() { _ = writeRequest(cfg.Dir, 0 /* no limit */, 0) }() // if this fails, the firewall rule expires anyway

	// The sampler measures the login load, and the pacer derives a limit on new connections from that.
	sampling := sampler{logIn: cfg.LogIn, listPeers: func() map[string]bool { return listPeers(cfg.ProcNet, cfg.Port) }}
	pacer := controller{maxRate: cfg.MaxRate}
	countedAt := time.Now()
	for serial := 0; tick.Pause(ctx, sampleInterval-time.Since(countedAt)) == nil; serial++ {
		opened := arrivals{elapsed: time.Since(countedAt)}
		countedAt = time.Now()
		if n, err := countOpened(cfg.ProcNet); err == nil {
			opened.count, totalOpened = int(n-totalOpened), n
		}

		previous := pacer
		latest := sampling.take(opened, pacer.isActive)
		pacer.observe(latest)
		if !pacer.isActive && !previous.isActive {
			continue
		}

		// Write the file at every sample, because the limit lasts only while it keeps changing. Log a failure only once
		// per rate.
		if err := writeRequest(cfg.Dir, pacer.rate, serial); err != nil && pacer.rate != previous.rate {
			cfg.Log.Warn("cannot update the request to pace new connections", "err", err)
		}
		w.isOverloaded.Store(pacer.isActive)
		w.rate.Store(int64(pacer.rate))

		switch {
		case !previous.isActive:
			cfg.Log.Warn("clients are connecting faster than this node can log them in", "pacing_rate", pacer.rate)
		case !pacer.isActive:
			cfg.Log.Info("the node has recovered from the login overload")
		case pacer.rate != previous.rate:
			cfg.Log.Info("adjusted the limit on new connections", "pacing_rate", pacer.rate, "test_login", latest.loginTime)
		}
	}
}

// writeRequest atomically replaces the file in dir that asks the pacing unit to allow only rate new connections per
// second. serial makes the contents change with every write. If rate is 0, it removes the file.
func writeRequest(dir string, rate, serial int) error {
	if dir == "" {
		return errors.New("UNIBUS_STATE_DIR is not set")
	}

	path := filepath.Join(dir, requestFile)
	if rate == 0 {
		return os.RemoveAll(path)
	}

	// unibus-pace.service runs as another user, so the file must be readable by all.
	return atomicfile.Write(path, fmt.Appendln(nil, rate, serial), 0o644, atomicfile.SyncNothing)
}
