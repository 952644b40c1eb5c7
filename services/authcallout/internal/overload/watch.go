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
)

const (
	sampleInterval = time.Second
	// requestFile holds the rate, and a number that changes with every write. unibus-pace.path watches it.
	requestFile = "pace"
)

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

// Run watches until ctx ends, and then withdraws any request.
func (w *Watcher) Run(ctx context.Context, cfg Config) {
	total, err := countOpened(cfg.ProcNet)
	if err != nil {
		cfg.Log.Warn("cannot count new connections, so a reconnect storm will not be detected", "err", err)
		return
	}
	defer func() { _ = writeRequest(cfg.Dir, 0, 0) }() // the rule also expires
	s := sampler{logIn: cfg.LogIn, peers: func() map[string]bool { return listPeers(cfg.ProcNet, cfg.Port) }}
	c := controller{maxRate: cfg.MaxRate}
	ticks := time.Tick(sampleInterval)
	for serial := 0; ctx.Err() == nil; serial++ {
		select {
		case <-ctx.Done():
			return
		case <-ticks:
		}
		earlier := total
		if n, err := countOpened(cfg.ProcNet); err == nil {
			total = n
		}
		before := c
		c.observe(s.take(int(total-earlier), c.isActive))
		if !c.isActive && !before.isActive {
			continue
		}
		if err := writeRequest(cfg.Dir, c.rate, serial); err != nil && c.rate != before.rate {
			cfg.Log.Warn("cannot update the request to pace new connections", "err", err)
		}
		w.isOverloaded.Store(c.isActive)
		w.rate.Store(int64(c.rate))
		switch {
		case !before.isActive:
			cfg.Log.Warn("clients are connecting faster than this node can log them in", "pacing_rate", c.rate)
		case !c.isActive:
			cfg.Log.Info("the node has recovered from the login overload")
		case c.rate != before.rate:
			cfg.Log.Info("adjusted the limit on new connections", "pacing_rate", c.rate)
		}
	}
}

// writeRequest replaces the request file, or removes it if rate is 0.
func writeRequest(dir string, rate, serial int) error {
	if dir == "" {
		return errors.New("UNIBUS_STATE_DIR is not set")
	}
	path := filepath.Join(dir, requestFile)
	if rate == 0 {
		return os.RemoveAll(path)
	}
	draft := path + ".new"
	if err := os.WriteFile(draft, fmt.Appendln(nil, rate, serial), 0o600); err != nil {
		return err
	}
	if err := os.Chmod(draft, 0o644); err != nil { // unibus-pace.service runs as another user
		return err
	}
	return os.Rename(draft, path)
}
